package fsm

import (
	"bytes"
	"encoding/binary"
	"fmt"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// This file verifies the content of a snapshot while snapshot_read.go reads it.
//
// A snapshot is a series of frames. Their kinds come in this order, and within a kind, the keys ascend:
//
//	frameMeta       the cluster-wide state, such as the clock and the number of keys; exactly one frame
//	frameSession    a session, or an item that belongs to one
//	frameRecord     the record of a key
//	frameLifecycle  part of the index of all keys' history: the operations of one log entry, except renewals
//	frameRenewals   the same for renewals
//	frameEnd        the number of frames of each kind; exactly one frame

// checker checks the frames of a snapshot in their order.
type checker struct {
	corrupt func(format string, args ...any) error // returns the error for a failed check
	into    loader                                 // receives the content that has passed the checks
	meta    meta

	kind        byte   // of the latest frame; 0 before the first
	previousKey []byte // of the previous frame of the same kind; nil if there is none

	// These are the totals so far, which checkEnd compares with those that the snapshot declares.
	counts          [frameEnd]uint64 // frames, by kind
	operationCounts [2]uint64        // operations in all frameLifecycle and in all frameRenewals frames
	sum             hashSum          // of the hashes of the records and sessions
	sessions        sessionChecker
}

// take checks the next frame, and passes its content to the loader.
func (c *checker) take(kind byte, payload []byte) error {
	if !c.mayComeNext(kind) {
		return c.corrupt("unexpected frame of kind %d after kind %d", kind, c.kind)
	}
	if kind != c.kind {
		c.previousKey = nil
	}

	c.kind = kind
	switch kind {
	case frameMeta:
		return c.checkMeta(payload)
	case frameSession:
		return c.checkSessionRow(payload)
	case frameRecord:
		return c.checkRecord(payload)
	case frameEnd:
		return c.checkEnd(payload)
	default: // frameLifecycle or frameRenewals
		return c.checkHistory(payload)
	}
}

// mayComeNext reports whether a frame of that kind may follow the frames so far.
func (c *checker) mayComeNext(kind byte) bool {
	if isFirst := c.kind == 0; isFirst {
		return kind == frameMeta
	}
	return kind > frameMeta && kind >= c.kind && kind <= frameEnd
}

func (c *checker) checkMeta(payload []byte) error {
	m, failure := decodeMeta(string(payload))
	c.meta = m
	if failure != nil {
		return c.undecodable(failure)
	}
	return c.into.meta(m)
}

// undecodable returns the error for a failure to decode the latest frame.
func (c *checker) undecodable(failure *decodeError) error {
	if failure == nil {
		return nil
	}
	return c.corrupt("preceding frame of kind %d: %s", c.kind, failure.Error())
}

// accept passes key and value to the loader, if key is in order.
func (c *checker) accept(key, value []byte) error {
	if c.previousKey != nil && bytes.Compare(c.previousKey, key) >= 0 {
		return c.corrupt("keys out of order: %q follows %q", key, c.previousKey)
	}
	c.previousKey = append(c.previousKey[:0], key...)
	if c.previousKey == nil { // the key is empty, but nil would mean that there was none
		c.previousKey = []byte{}
	}
	c.counts[c.kind]++
	return c.into.put(c.kind, key, value)
}

// checkSessionRow checks a frameSession. The payload is a length-prefixed key, followed by the value.
func (c *checker) checkSessionRow(payload []byte) error {
	r := &reader{in: string(payload)}
	key := r.text()
	if r.err != nil {
		return c.undecodable(r.err)
	}
	value := payload[r.off:]
	if err := c.sessions.addSessionRow(&c.meta, row{key, value}); err != nil {
		return c.corrupt("preceding session: %v", err)
	}
	c.sum.addSessionRow(row{key, value})
	keyBytes := payload[r.off-len(key) : r.off]
	return c.accept(keyBytes, value)
}

// checkRecord checks a record. The payload is a length-prefixed key, followed by the value.
func (c *checker) checkRecord(payload []byte) error {
	r := &reader{in: string(payload)}
	key := r.text()
	if r.err != nil {
		return c.undecodable(r.err)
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
	c.sessions.addLease(s.record)
	keyBytes := payload[r.off-len(key) : r.off]
	return c.accept(keyBytes, value)
}

// checkRecord returns an error if s is invalid or inconsistent with m. It omits the checks of
// decodeRecord.
func (m meta) checkRecord(s *stored) error {
	// The fields must be ones that a client could have sent, so validate them as an acquire.
	grant := protocol.Mutation{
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
	case s.record.Session != 0 && latest.op != lease.OpRenew: // any other operation detaches a lease
		return &InvariantError{Key: s.record.Key, Problem: fmt.Sprintf("lease is attached after %v", latest.op)}
	case len(s.renewals) > MaxHistoryPerKey: // not the current setting, which may have been lowered
		return &InvariantError{Key: s.record.Key, Problem: "history exceeds the length limit"}
	}
	return nil
}

// checkHistory checks a frameLifecycle or a frameRenewals. The payload is a log index, followed by an [operationRef]
// to each operation of that log entry.
func (c *checker) checkHistory(payload []byte) error {
	const logIndexBytes = 8
	if len(payload) < logIndexBytes {
		return c.corrupt("frame of kind %d has no log index", c.kind)
	}
	key := payload[:logIndexBytes]
	value := payload[logIndexBytes:]
	references, failure := decodeReferences(string(value))
	if failure != nil {
		return c.undecodable(failure)
	}
	if index := binary.BigEndian.Uint64(key); index > c.meta.index {
		return c.corrupt("history at log index %d is ahead of applied index %d", index, c.meta.index)
	}
	historyIndex := c.kind - frameLifecycle // 0 for frameLifecycle, and 1 for frameRenewals
	c.operationCounts[historyIndex] += uint64(len(references))
	return c.accept(key, value)
}

// checkEnd checks the last frame, and compares the totals of all frames with the meta.
func (c *checker) checkEnd(payload []byte) error {
	r := &reader{in: string(payload)}
	for kind := frameSession; kind < frameEnd; kind++ {
		if n := r.uvarint(); n != c.counts[kind] {
			r.fail(fmt.Sprintf("expected %d frames of kind %d, found %d", n, kind, c.counts[kind]))
		}
	}

	if failure := r.end(); failure != nil {
		return c.undecodable(failure)
	}
	countsMatch := c.counts[frameRecord] == c.meta.keys && c.operationCounts == c.meta.operationCounts
	if !countsMatch || c.sum != c.meta.sum {
		return c.corrupt("the records and operations do not match the stored digest and counts")
	}
	if err := c.sessions.checkTotals(&c.meta); err != nil {
		return c.corrupt("%v", err)
	}
	return nil
}
