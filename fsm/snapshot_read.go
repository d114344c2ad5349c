package fsm

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash"
	"io"

	"github.com/cespare/xxhash/v2"

	"github.com/leasenode/leasenode/lease"
)

// This file reads the snapshot format that snapshot.go describes. A [frameReader] splits the bytes into
// frames, a [checker] verifies their content, and a [loader] receives it.

// loader receives the contents of a snapshot, in the order of its frames. Key and value are
// valid during the call only.
type loader interface {
	meta(m meta) error
	put(kind byte, key, value []byte) error
}

// readSnapshot reads and checks a whole snapshot, and passes its records and operations to into.
// The caller may use them only if the error is nil. Memory is bounded by the largest frame.
func readSnapshot(source io.Reader, into loader) (meta, error) {
	r := newFrameReader(source)
	if err := r.header(snapshotMagic, snapshotVersion); err != nil {
		return meta{}, err
	}
	return readState(r, into)
}

// VerifySnapshot reads a snapshot, and checks its framing and its checksum. Its writer has checked
// the content. Errors: those of source, [*CorruptSnapshotError], [*UnknownSnapshotError].
func VerifySnapshot(source io.Reader) error {
	r := newFrameReader(source)
	err := r.header(snapshotMagic, snapshotVersion)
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
// Errors: as for [VerifySnapshot].
func SnapshotPosition(source io.Reader) (index, term uint64, err error) {
	r := newFrameReader(source)
	if err := r.header(snapshotMagic, snapshotVersion); err != nil {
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

func (r *frameReader) header(magic string, version uint64) error {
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
	if written != version {
		return &UnknownSnapshotError{Version: written}
	}
	return nil
}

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

func (r *frameReader) uvarint() (uint64, error) {
	var encoded []byte
	for {
		c, err := r.bytes(1)
		if err != nil {
			return 0, err
		}
		encoded = append(encoded, c[0])
		if c[0] >= 0x80 && len(encoded) < binary.MaxVarintLen64 {
			continue
		}
		digits := &reader{in: string(encoded)}
		v := digits.uvarint()
		if f := digits.end(); f != nil {
			return 0, r.corrupt("%s", f.problem)
		}
		return v, nil
	}
}

// checker checks the frames of a snapshot in their order.
type checker struct {
	corrupt func(format string, args ...any) error // returns the error for a failed check
	into    loader
	meta    meta

	kind     byte   // of the previous frame
	key      []byte // of the previous frame of the same kind
	counts   [frameEnd]uint64
	refs     [2]uint64
	sum      hashSum
	sessions sessionChecker
}

// take checks the next frame, and passes its content to the loader.
func (c *checker) take(kind byte, payload []byte) error {
	// The kinds ascend, and the first frame is the only meta frame.
	inOrder := kind >= max(c.kind, frameMeta) && kind <= frameEnd
	isFirst := c.kind == 0
	isMeta := kind == frameMeta
	if !inOrder || isFirst != isMeta {
		return c.corrupt("unexpected frame of kind %d after kind %d", kind, c.kind)
	}
	if kind != c.kind {
		c.key = nil
	}

	c.kind = kind
	switch kind {
	case frameMeta:
		m, f := decodeMeta(string(payload))
		c.meta = m
		if f == nil {
			return c.into.meta(m)
		}
		return c.inFrame(f)
	case frameSession:
		return c.session(payload)
	case frameRecord:
		return c.record(payload)
	case frameEnd:
		return c.end(payload)
	default:
		return c.references(payload)
	}
}

// inFrame attributes f to the last frame read.
func (c *checker) inFrame(f *decodeError) error {
	if f == nil {
		return nil
	}
	return c.corrupt("preceding frame of kind %d: %s", c.kind, f.Error())
}

// accept passes key and value to the loader, if key is in order.
func (c *checker) accept(key, value []byte) error {
	if c.key != nil && bytes.Compare(c.key, key) >= 0 {
		return c.corrupt("keys out of order: %q follows %q", key, c.key)
	}
	c.key = append(c.key[:0], key...)
	if c.key == nil {
		c.key = []byte{}
	}
	c.counts[c.kind]++
	return c.into.put(c.kind, key, value)
}

func (c *checker) session(payload []byte) error {
	r := &reader{in: string(payload)}
	key := r.text()
	if r.err != nil {
		return c.inFrame(r.err)
	}
	value := payload[r.off:]
	if err := c.sessions.row(&c.meta, row{key, value}, &c.sum); err != nil {
		return c.corrupt("preceding session: %v", err)
	}
	return c.accept(payload[r.off-len(key):r.off], value)
}

func (c *checker) record(payload []byte) error {
	r := &reader{in: string(payload)}
	key := r.text()
	if r.err != nil {
		return c.inFrame(r.err)
	}

	s, err := decodeRecord(key, r.in[r.off:])
	if err == nil {
		err = c.meta.checkRecord(s)
	}
	if err != nil {
		return c.corrupt("preceding record: %v", err)
	}

	value := payload[r.off:]
	c.sum.add(valueHash(key, value))
	c.sessions.record(s.record)
	return c.accept(payload[r.off-len(key):r.off], value)
}

// checkRecord returns an error if s is invalid or inconsistent with m. It omits the checks of
// decodeRecord.
func (m meta) checkRecord(s *stored) error {
	grant := lease.Mutation{
		Op:         lease.OpAcquire,
		Key:        s.record.Key,
		Owner:      s.record.Owner,
		TTL:        lease.MinTTL,
		RequestID:  s.requestID,
		Attributes: s.record.Attributes,
	}
	if err := grant.Validate(); err != nil {
		return err
	}

	latest := s.latest()
	switch {
	case s.record.LeaseUntil > m.latestEnd:
		return &InvariantError{Key: s.record.Key, Problem: "lease expires after the latest recorded expiry"}
	case latest.position.Index > m.index || latest.at > m.now:
		return &InvariantError{Key: s.record.Key, Problem: "history is ahead of the applied index or the cluster clock"}
	case s.record.Session != 0 && latest.op != lease.OpRenew:
		return &InvariantError{Key: s.record.Key, Problem: fmt.Sprintf("lease is attached after %v", latest.op)}
	case len(s.renewals) > MaxHistoryPerKey: // the settings may have been higher
		return &InvariantError{Key: s.record.Key, Problem: "history exceeds the length limit"}
	}
	return nil
}

// references checks a frame of one of the two indexes of operations.
func (c *checker) references(payload []byte) error {
	if len(payload) < 8 {
		return c.corrupt("frame of kind %d has no log index", c.kind)
	}
	key := payload[:8]
	value := payload[8:]
	references, f := decodeReferences(string(value))
	if f != nil {
		return c.inFrame(f)
	}
	if index := binary.BigEndian.Uint64(key); index > c.meta.index {
		return c.corrupt("history at log index %d is ahead of applied index %d", index, c.meta.index)
	}
	c.refs[c.kind-frameLifecycle] += uint64(len(references))
	return c.accept(key, value)
}

// end checks the last frame, and compares the totals of all frames with the meta.
func (c *checker) end(payload []byte) error {
	r := &reader{in: string(payload)}
	for kind := frameSession; kind < frameEnd; kind++ {
		if n := r.uvarint(); n != c.counts[kind] {
			r.fail(fmt.Sprintf("expected %d frames of kind %d, found %d", n, kind, c.counts[kind]))
		}
	}

	if f := r.end(); f != nil {
		return c.inFrame(f)
	}
	if c.counts[frameRecord] != c.meta.keys || c.refs != c.meta.references || c.sum != c.meta.sum {
		return c.corrupt("the records and operations do not match the stored digest and counts")
	}
	if err := c.sessions.end(&c.meta); err != nil {
		return c.corrupt("%v", err)
	}
	return nil
}
