package fsm

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"hash"
	"io"
	"math"

	"github.com/cespare/xxhash/v2"
)

// This file reads snapshots and the body of backups. A [frameReader] splits the bytes into frames, a [checker]
// verifies their content, and a [loader] receives it.
//
// A snapshot is a header, a series of frames, and a checksum. Each frame has a kind, a length and a payload.
// The kinds come in ascending order: the meta, the rows of the sessions bucket, the records, the two indexes
// that make up the history of all keys (frameLifecycle and frameRenewals), and an end frame with counts.

// loader receives the contents of a snapshot, in the order of its frames. Key and value are
// valid during the call only.
type loader interface {
	meta(m meta) error
	put(kind byte, key, value []byte) error
}

// readSnapshot reads and checks a whole snapshot, and passes its records and operations to into.
// The caller may use them only if the error is nil. Memory is bounded by the largest frame.
func readSnapshot(source io.Reader, maxVersion uint64, into loader) (meta, error) {
	r := newFrameReader(source)
	if err := r.header(snapshotMagic, maxVersion); err != nil {
		return meta{}, err
	}
	return readState(r, into)
}

// VerifySnapshot reads a snapshot, and checks its framing and its checksum. Its writer has checked
// the content. Errors: those of source, [*CorruptSnapshotError], [*UnknownSnapshotError].
//
// It accepts any later version, so that a node that receives one stops in [FSM.Restore], instead of requesting the
// snapshot again and again.
func VerifySnapshot(source io.Reader) error {
	r := newFrameReader(source)
	err := r.header(snapshotMagic, math.MaxUint64)
	for kind := byte(0); err == nil && kind != frameEnd; {
		kind, _, err = r.frame()
	}
	if err != nil {
		return err
	}
	return r.trailer()
}

// SnapshotPosition returns the index and term of the last entry in a snapshot, which can be later
// than those under which raft has stored it (see [FSM.Snapshot]). It reads only the beginning.
// maxVersion is like [Config].EntryVersion. Errors: those of source, [*CorruptSnapshotError], [*UnknownSnapshotError].
func SnapshotPosition(source io.Reader, maxVersion uint64) (index, term uint64, err error) {
	r := newFrameReader(source)
	if err := r.header(snapshotMagic, cmp.Or(maxVersion, EntryVersion)); err != nil {
		return 0, 0, err
	}
	c := &checker{corrupt: r.corrupt, into: discard{}}
	kind, payload, err := r.frame()
	if err == nil {
		err = c.take(kind, payload)
	}
	return c.meta.index, c.meta.term, err
}

// readState reads what [frameWriter.state] has written.
func readState(r *frameReader, into loader) (meta, error) {
	c := &checker{corrupt: r.corrupt, into: into}
	for c.kind != frameEnd {
		kind, payload, err := r.frame()
		if err != nil {
			return meta{}, err
		}
		if err := c.take(kind, payload); err != nil {
			return meta{}, err
		}
	}
	return c.meta, r.trailer()
}

// frameReader reads frames and computes their checksum.
type frameReader struct {
	in      *bufio.Reader
	sum     hash.Hash
	off     int64
	payload []byte
}

func newFrameReader(source io.Reader) *frameReader {
	return &frameReader{in: bufio.NewReaderSize(source, 64<<10), sum: xxhash.New()}
}

// corrupt returns an error at the next byte.
func (r *frameReader) corrupt(format string, args ...any) error {
	return &CorruptSnapshotError{Offset: r.off, Problem: fmt.Sprintf(format, args...)}
}

// header reads the magic string, and a version between [MinEntryVersion] and maxVersion.
func (r *frameReader) header(magic string, maxVersion uint64) error {
	begins, err := r.bytes(len(magic))
	if err != nil {
		return err
	}
	if string(begins) != magic {
		return &CorruptSnapshotError{Problem: fmt.Sprintf("missing magic number %s", magic)}
	}

	written, err := r.uvarint()
	if err != nil {
		return err
	}
	if written < MinEntryVersion {
		return r.corrupt("invalid version %d", written)
	}
	if written > maxVersion {
		return &UnknownSnapshotError{Version: written}
	}
	return nil
}

// frame reads the next frame. The payload is valid until the next read.
func (r *frameReader) frame() (kind byte, payload []byte, err error) {
	first, err := r.bytes(1)
	if err != nil {
		return 0, nil, err
	}
	kind = first[0]
	n, err := r.uvarint()
	if err != nil {
		return 0, nil, err
	}
	if n > maxFrameBytes {
		return 0, nil, r.corrupt("frame too large: %d bytes", n)
	}
	payload, err = r.bytes(int(n))
	return kind, payload, err
}

// trailer verifies the checksum and that no data follows it.
func (r *frameReader) trailer() error {
	want := r.sum.Sum(nil)
	got, err := r.bytes(len(want))
	if err != nil {
		return err
	}
	if !bytes.Equal(got, want) {
		return r.corrupt("checksum mismatch: computed %x, stored %x", want, got)
	}

	_, err = r.in.ReadByte()
	switch {
	case err == nil:
		return r.corrupt("trailing data after the checksum")
	case !errors.Is(err, io.EOF):
		return fmt.Errorf("reading byte %d: %w", r.off, err)
	}
	return nil
}

// bytes reads n bytes, valid until the next call.
func (r *frameReader) bytes(n int) ([]byte, error) {
	if cap(r.payload) < n {
		r.payload = make([]byte, n)
	}
	b := r.payload[:n]
	read, err := io.ReadFull(r.in, b)
	r.off += int64(read)
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return nil, r.corrupt("truncated")
	}
	if err != nil {
		return nil, fmt.Errorf("reading byte %d: %w", r.off, err)
	}
	r.sum.Write(b)
	return b, nil
}

// uvarint collects the bytes of a uvarint, and decodes them with a [reader], which rejects invalid encodings.
func (r *frameReader) uvarint() (uint64, error) {
	var encoded []byte
	for {
		c, err := r.bytes(1)
		if err != nil {
			return 0, err
		}
		encoded = append(encoded, c[0])
		continues := c[0] >= 0x80 // the top bit is set in all bytes but the last
		if continues && len(encoded) < binary.MaxVarintLen64 {
			continue
		}
		digits := &reader{in: string(encoded)}
		v := digits.uvarint()
		if failure := digits.end(); failure != nil {
			return 0, r.corrupt("%s", failure.problem)
		}
		return v, nil
	}
}
