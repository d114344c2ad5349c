package fsm

import (
	"encoding/binary"
	"fmt"
	"time"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/state/setting"
	"github.com/leasenode/leasenode/lease"
)

// This file encodes and decodes the steps of a restore. Package admin/backup sends them, and restore_apply.go
// applies them.
//
// A restore from a backup goes through the log, in steps: it begins, loads the records in the
// order of their keys, and finishes. Each step is idempotent, even across leaders. The cluster then rejects
// acquires during a "hold-off", in which the leases that the lost cluster granted run out.
//
// The encoding of a step is:
//
//	step    = id ( begin | records | finish | end )
//	begin   = 1 base-epoch longest-ttl keys hold-off setting... [predecessors]
//	records = 2 after count ( key owner epoch forgotten-at-epoch attributes )...
//	finish  = 3
//	end     = 4                  ends the hold-off; its id is empty
//
// The names are the fields of [RestoreStep], [RestoreBegin] and [lease.Record]. The kind, 1 to 4, is a byte. Other
// numbers are uvarints, durations are in nanoseconds, and strings are preceded by their length.

const (
	stepBegin      = 1
	stepRecords    = 2
	stepFinish     = 3
	stepEndHoldOff = 4
)

const (
	// MaxStepBytes is the maximum size of an encoded [RestoreStep].
	MaxStepBytes = MaxEntryBytes
	// MaxHoldOff is the longest hold-off.
	MaxHoldOff = 30 * 24 * time.Hour
)

// RestoreStep is one step of a restore from a backup. The fields that are set determine its kind: Begin, Records or
// EndHoldOff. A step with only an ID finishes the restore.
type RestoreStep struct {
	// ID identifies the restore, in 1 to 64 bytes. A retry with the same ID resumes it.
	ID string
	// Begin is set in the first step.
	Begin *RestoreBegin
	// Records are the next records of the backup, in key order. After is the key that precedes
	// them, or empty in the first such step.
	Records []lease.Record
	After   string
	// EndHoldOff ends the hold-off of a finished restore. Such a step has no other field, not even ID.
	EndHoldOff bool
}

func (s RestoreStep) kind() byte {
	switch {
	case s.EndHoldOff:
		return stepEndHoldOff
	case s.Begin != nil:
		return stepBegin
	case len(s.Records) > 0:
		return stepRecords
	default:
		return stepFinish
	}
}

// RestoreBegin describes the backup, and how it is restored.
type RestoreBegin struct {
	// BaseEpoch is the epoch above which all keys continue, including keys missing from the backup.
	// It must exceed every epoch and session ID ever granted and be at most [MaxBase].
	BaseEpoch uint64
	// LongestTTL, Keys and Settings are those of the backup.
	LongestTTL time.Duration
	Keys       uint64
	Settings   Settings
	// HoldOff is how long acquires are rejected after the last step, at most [MaxHoldOff].
	HoldOff time.Duration
	// Predecessors are the cluster that made the backup, and those from which that one was restored.
	Predecessors Predecessors
}

// EncodeRestoreStep returns the encoded step.
func EncodeRestoreStep(s RestoreStep) []byte {
	b := appendText(nil, s.ID)
	switch s.kind() {
	case stepEndHoldOff:
		return append(b, stepEndHoldOff)
	case stepBegin:
		begin := s.Begin
		b = append(b, stepBegin)
		for _, n := range []uint64{begin.BaseEpoch, uint64(begin.LongestTTL), begin.Keys, uint64(begin.HoldOff)} {
			b = binary.AppendUvarint(b, n)
		}
		b = appendSettings(b, begin.Settings)
		return appendPredecessors(b, begin.Predecessors)
	case stepRecords:
		b = append(b, stepRecords)
		b = appendText(b, s.After)
		b = binary.AppendUvarint(b, uint64(len(s.Records)))
		for _, r := range s.Records {
			b = appendText(b, r.Key)
			b = appendText(b, r.Owner)
			b = binary.AppendUvarint(b, r.Epoch)
			b = binary.AppendUvarint(b, r.ForgottenAtEpoch)
			b = appendAttributes(b, r.Attributes)
		}
		return b
	default:
		return append(b, stepFinish)
	}
}

// DecodeRestoreStep is the inverse of [EncodeRestoreStep]. It returns a [*lease.InvalidError] if
// the step is malformed or too large.
func DecodeRestoreStep(data []byte) (RestoreStep, error) {
	r := &reader{in: string(data)}
	s := r.restoreStep()
	if len(data) > MaxStepBytes {
		r.fail(fmt.Sprintf("%d bytes exceed the limit of %d", len(data), MaxStepBytes))
	}
	if f := r.end(); f != nil {
		return RestoreStep{}, &lease.InvalidError{
			Field:   "step",
			Problem: "is malformed at " + f.Error(),
			Limit:   "an encoded restore step",
		}
	}
	return s, nil
}

// EncodeRestore returns a log entry with an encoded step, which [DecodeRestoreStep] has accepted.
func EncodeRestore(s Stamp, step []byte) []byte {
	return append(appendStamp([]byte{MinEntryVersion, kindRestore}, s), step...)
}

// restoreStep decodes and validates a step. r.fail records the first problem, which the caller gets from r.end.
func (r *reader) restoreStep() RestoreStep {
	s := RestoreStep{ID: r.text()}
	kind := r.byte()
	if kind == stepEndHoldOff && s.ID == "" {
		return RestoreStep{EndHoldOff: true}
	}
	if len(s.ID) < 1 || len(s.ID) > lease.MaxRequestIDBytes {
		r.fail(fmt.Sprintf("invalid restore ID length %d", len(s.ID)))
	}
	if s.ID == awaitedRestore { // the placeholder of a cluster that is waiting for its restore
		r.fail("reserved restore ID")
	}

	switch kind {
	case stepBegin:
		s.Begin = r.restoreBegin()
	case stepRecords:
		s.After = r.text()
		const minRecordBytes = 5 // one for each field
		n := r.count(minRecordBytes, "record count")
		if n == 0 {
			r.fail("no records")
		}
		previousKey := s.After
		for i := 0; i < n && r.err == nil; i++ {
			record := r.restoredRecord()
			if r.err == nil && (record.Key <= previousKey) {
				r.fail("keys out of order")
			}
			s.Records = append(s.Records, record)
			previousKey = record.Key
		}
	case stepFinish:
	default:
		r.fail(fmt.Sprintf("unknown step kind %d", kind))
	}
	return s
}

func (r *reader) restoreBegin() *RestoreBegin {
	begin := &RestoreBegin{
		BaseEpoch:  r.atMost(MaxBase, "base epoch"),
		LongestTTL: time.Duration(r.atMost(uint64(lease.MaxTTL), "longest TTL")),
		Keys:       r.atMost(setting.MaxCount, "key count"),
		HoldOff:    time.Duration(r.atMost(uint64(MaxHoldOff), "hold-off")),
	}
	if begin.BaseEpoch == 0 {
		r.fail("base epoch is 0")
	}
	begin.Settings = r.settings()
	begin.Predecessors = r.predecessors()
	return begin
}

func (r *reader) restoredRecord() lease.Record {
	record := lease.Record{Key: r.text(), Owner: r.text(), Epoch: r.atMost(MaxBase, "epoch")}
	record.ForgottenAtEpoch = r.atMost(record.Epoch, "forgotten floor")
	record.Attributes = r.attributes()
	// The key, owner and attributes must be ones that a client could have acquired, so validate them as an
	// acquire.
	grant := protocol.Mutation{
		Op:         lease.OpAcquire,
		Key:        record.Key,
		Owner:      record.Owner,
		TTL:        lease.MinTTL,
		Attributes: record.Attributes,
	}
	if err := grant.Validate(); r.err == nil && err != nil {
		r.fail(err.Error())
	}

	if record.Epoch == 0 {
		r.fail("record has epoch 0")
	}
	return record
}
