package fsm

import (
	"encoding/binary"
	"fmt"
	"math"

	"github.com/leasenode/leasenode/lease"
)

// This file defines the format of the history of all keys. Its buckets map a log index to that entry's operations.

// operationRef refers to an operation. It only names the key and the operation's number in its log entry.
// The details are in the history of that key.
type operationRef struct {
	ordinal uint32
	key     string
	// retired has the details of a retire, which leaves no record to look them up in. It is nil for other
	// operations.
	retired *operation
}

// The references of one log entry are encoded as follows, in ascending order of their ordinals:
//
//	value  = count ( plain | retire )...
//	plain  = ordinal key
//	retire = retiredFlag+ordinal key epoch owner by at wall
//
// Numbers are uvarints, and strings are preceded by their length. by is the operator, and at is the cluster
// clock. An ordinal has 32 bits, so the next higher bit is free to mark a retire.
const retiredFlag = 1 << 32

func appendReferences(b []byte, references []operationRef) []byte {
	b = binary.AppendUvarint(b, uint64(len(references)))
	for _, ref := range references {
		if ref.retired == nil {
			b = binary.AppendUvarint(b, uint64(ref.ordinal))
			b = appendText(b, ref.key)
			continue
		}
		b = binary.AppendUvarint(b, retiredFlag+uint64(ref.ordinal))
		b = appendText(b, ref.key)
		b = binary.AppendUvarint(b, ref.retired.epoch)
		b = appendText(b, ref.retired.owner)
		b = appendText(b, ref.retired.by)
		b = binary.AppendUvarint(b, uint64(ref.retired.at))
		b = binary.AppendUvarint(b, ref.retired.wall)
	}
	return b
}

// decodeReferences is the inverse of appendReferences.
func decodeReferences(value string) ([]operationRef, *decodeError) {
	r := &reader{in: value}
	references := make([]operationRef, r.count(minPairBytes, "reference count"))
	for i := range references {
		ordinal := r.atMost(retiredFlag+math.MaxUint32, "ordinal")
		references[i] = operationRef{ordinal: uint32(ordinal), key: r.text()} // the conversion drops the flag
		if ordinal >= retiredFlag {
			references[i].retired = &operation{
				op:    lease.OpRetire,
				epoch: r.uvarint(),
				owner: r.text(),
				by:    r.text(),
				at:    lease.Instant(r.atMost(math.MaxInt64, "cluster time")),
				wall:  r.atMost(maxWall, "wall time"),
			}
		}

		if i > 0 && references[i].ordinal <= references[i-1].ordinal {
			r.fail("references out of order")
		}
	}

	if len(references) == 0 {
		r.fail("no references")
	}
	return references, r.end()
}

// historyKey returns the key of a log index; keys ascend as indexes do.
func historyKey(index uint64) []byte { return binary.BigEndian.AppendUint64(nil, index) }

func corruptHistory(key []byte, f *decodeError) error {
	return &CorruptStateError{Where: fmt.Sprintf("history at log index %x", key), Offset: f.offset, Problem: f.problem}
}
