package fsm

import (
	"encoding/binary"
	"fmt"
)

// This file has the building blocks for encoding and decoding log entries, records and snapshots.

// All formats are built from length-prefixed strings, uvarints and zigzag varints. Varints must be
// minimal, so that each value has exactly one encoding.

func appendText(b []byte, s string) []byte {
	b = binary.AppendUvarint(b, uint64(len(s)))
	return append(b, s...)
}

func appendBool(b []byte, v bool) []byte {
	if v {
		return append(b, 1)
	}
	return append(b, 0)
}

// decodeError is a decoding failure and its offset. Each format converts it to its own error type.
type decodeError struct {
	offset  int
	problem string
}

func (f *decodeError) Error() string { return fmt.Sprintf("byte %d: %s", f.offset, f.problem) }

// reader decodes values from the string in, starting at the offset off. It remembers its first error and then
// returns zero values, so a caller can read all fields and check the error once, with end. Decoded strings
// share the memory of in.
type reader struct {
	in  string
	off int
	err *decodeError
}

func (r *reader) fail(problem string) {
	if r.err == nil {
		r.err = &decodeError{offset: r.off, problem: problem}
	}
}

func (r *reader) left() int { return len(r.in) - r.off }

func (r *reader) byte() byte {
	if r.err != nil || r.left() < 1 {
		r.fail("truncated")
		return 0
	}
	r.off++
	return r.in[r.off-1]
}

func (r *reader) bool() bool {
	b := r.byte()
	if b > 1 {
		r.fail("boolean is neither 0 nor 1")
	}
	return b == 1
}

// uvarint reads an unsigned varint. Each byte holds seven bits, lowest first, and has its top bit set if
// another byte follows.
func (r *reader) uvarint() uint64 {
	var v uint64
	for shift := 0; r.err == nil; shift += 7 {
		c := r.byte()
		// Nine bytes hold 63 bits, so the tenth may add only one.
		if shift == 63 && c > 1 {
			r.fail("varint overflows 64 bits")
		}
		v |= uint64(c&0x7f) << shift
		if c < 0x80 {
			// This is the last byte. If it is 0, it could have been left out.
			if c == 0 && shift > 0 {
				r.fail("varint is not minimally encoded")
			}
			break
		}
	}

	if r.err != nil {
		return 0
	}
	return v
}

// varint reads a signed varint. The zigzag encoding stores 0, -1, 1, -2 as the uvarints 0, 1, 2, 3.
func (r *reader) varint() int64 {
	u := r.uvarint()
	return int64(u>>1) ^ -int64(u&1)
}

// atMost reads a uvarint of at most limit.
func (r *reader) atMost(limit uint64, what string) uint64 {
	v := r.uvarint()
	if v > limit {
		r.fail(fmt.Sprintf("%s %d exceeds %d", what, v, limit))
		return 0
	}
	return v
}

// count reads the number of items that follow, each at least size bytes long. The count is checked
// against the remaining input, so it is safe to allocate.
func (r *reader) count(size int, what string) int {
	return int(r.atMost(uint64(r.left()/size), what))
}

func (r *reader) text() string {
	n := r.uvarint()
	if r.err != nil || n > uint64(r.left()) {
		r.fail("truncated")
		return ""
	}
	r.off += int(n)
	return r.in[r.off-int(n) : r.off]
}

// fixed64 reads a big-endian number of 8 bytes.
func (r *reader) fixed64() uint64 {
	if r.err != nil || r.left() < 8 {
		r.fail("truncated")
		return 0
	}
	var v uint64
	for range 8 {
		v = v<<8 | uint64(r.byte())
	}
	return v
}

// end returns the first error. Trailing bytes are an error.
func (r *reader) end() *decodeError {
	if r.err == nil && r.left() > 0 {
		r.fail(fmt.Sprintf("%d trailing bytes", r.left()))
	}
	return r.err
}
