package fsm

import (
	"context"
	"encoding/binary"
	"fmt"
)

// CheckIntegrity reads the whole state file, and recomputes the digest and the counts from the stored
// records. It uses constant memory, and entries are applied meanwhile. On a mismatch it stops the FSM
// and returns a [*CorruptStateError]. Other errors: [ErrClosed], and that of ctx.
//
// Snapshots and backups make the same checks.
func (f *FSM) CheckIntegrity(ctx context.Context) error {
	return f.scan(func(tx *readTx) error {
		return scanState(tx, func(byte, []byte) error { return ctx.Err() })
	})
}

// scan calls view() in a read transaction, like [FSM.read], unless the FSM has failed.
//
// When the state file outgrows its memory mapping, no entry can be applied until all open transactions have ended. So
// view() may wait for the local disk, but never for raft, a peer or a client.
func (f *FSM) scan(view func(tx *readTx) error) error {
	if err := f.failure(); err != nil {
		return err
	}
	return f.read(view)
}

// scanState passes the whole state of tx to emit(), as the "frames" of a snapshot. A frame is a kind and a payload:
//
//  1. One frameMeta, with the [meta].
//  2. For each bucket of the state file, one frame for each of its keys. Each bucket has its own kind.
//  3. One frameEnd, with the number of frames of each of those kinds.
//
// Each frame first goes through the [checker] that also verifies snapshots when they are read. So corruption is
// detected, and whatever is written can be read back.
func scanState(tx *readTx, emit func(kind byte, payload []byte) error) error {
	c := &checker{
		into: discard{},
		corrupt: func(format string, args ...any) error {
			return &CorruptStateError{Where: "state file", Problem: fmt.Sprintf(format, args...)}
		},
	}
	frame := func(kind byte, payload []byte) error {
		if len(payload) > maxFrameBytes {
			return c.corrupt("value too large: %d bytes", len(payload))
		}
		if err := c.take(kind, payload); err != nil {
			return err
		}
		return emit(kind, payload)
	}
	if err := frame(frameMeta, appendMeta(nil, tx.meta)); err != nil {
		return err
	}

	var counts, payload []byte
	for kind := byte(frameSession); kind < frameEnd; kind++ {
		for r := range tx.rows(bucketOf(kind), rowRange{}) {
			payload = payload[:0]
			// The keys of sessions and records vary in length, so they get a length prefix. The keys of the later kinds
			// need none, because they are log indexes of 8 bytes.
			if kind <= frameRecord {
				payload = binary.AppendUvarint(payload, uint64(len(r.key)))
			}
			payload = append(payload, r.key...)
			payload = append(payload, r.value...)
			if err := frame(kind, payload); err != nil {
				return err
			}
		}

		if err := tx.file.err; err != nil { // a corrupt page has ended the loop early
			return err
		}
		counts = binary.AppendUvarint(counts, c.counts[kind])
	}
	return frame(frameEnd, counts)
}

// discard is a [loader] that keeps nothing.
type discard struct{}

func (discard) meta(meta) error { return nil }

func (discard) put(byte, []byte, []byte) error { return nil }
