package fsm

import (
	"fmt"
	"math"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/state/setting"
	"github.com/leasenode/leasenode/lease"
)

// This file implements the two operations of an operator, evict and retire. The leader also retires idle keys
// automatically.
//
// Both are methods of [step], which applies one mutation to one key. s.before is the key's stored record, or
// nil if it has none. s.record is a working copy of its lease, which s.changed stores. s.unchanged reports
// success without storing anything, and s.lost rejects the mutation.

// MaxBase is the highest base epoch, the epoch above which new keys start. It leaves half of the epoch range for
// grants.
const MaxBase = math.MaxInt64 / 2

// MinIdle is how long a key must be free before it is retired automatically.
//
// A record remembers the request IDs of its grants, so that a retried acquire is not granted twice. Retiring
// the key discards those IDs, so it has to wait until no more retries are expected.
const MinIdle = setting.MinIdle

// evict takes a lease from its owner, who can no longer renew it. The lease runs until it expires, unless
// the mode ends it immediately.
func (s step) evict() (protocol.Outcome, error) {
	now, immediately := s.batch.meta.now, s.mutation.Mode == lease.EvictNow
	switch {
	case s.before == nil || s.record.Epoch != s.mutation.Epoch:
		return s.lost(), nil
	case s.record.ExpiredAt(now) || (s.record.Evicted && !immediately):
		return s.unchanged(s.record.RemainingAt(now)), nil
	}
	s.record.Evicted = true
	if immediately {
		s.record.LeaseUntil = now
	}
	return s.changed(s.record.RemainingAt(now))
}

// retire removes the record and raises the base epoch to the record's epoch, so that the key never reuses an epoch. The
// leader only proposes candidates; eligibility is decided here.
//
// A permanent record has information that must not be lost, such as a "forgotten floor": the epoch up to which an owner
// has declared the key's data erased. Retiring it takes the mode RetireWithFloor.
func (s step) retire() (protocol.Outcome, error) {
	m, now := &s.batch.meta, s.batch.meta.now
	if s.before == nil {
		return s.unchanged(0), nil
	}

	reject := func(format string, args ...any) (protocol.Outcome, error) {
		return protocol.Outcome{Err: &lease.InUseError{Key: s.record.Key, Problem: fmt.Sprintf(format, args...)}}, nil
	}
	_, restoring := m.restoring()
	switch {
	case !s.record.ExpiredAt(now):
		return protocol.Outcome{Err: &lease.HeldError{Record: s.record, Remaining: s.record.RemainingAt(now)}}, nil
	case restoring:
		return reject("the cluster is being restored from a backup; retry when it grants leases again")
	case s.mutation.Mode == protocol.RetireIdle && now.Sub(s.record.LeaseUntil) < MinIdle:
		return reject("it has been idle for less than %v", MinIdle)
	case s.mutation.Mode != lease.RetireWithFloor && s.record.Permanent():
		return reject("%s", whyPermanent(s.record))
	case s.record.Epoch > MaxBase:
		return protocol.Outcome{Err: &lease.ExhaustedError{
			Resource: "epochs of retired keys",
			Limit:    MaxBase,
			Key:      s.record.Key,
		}}, nil
	}

	m.baseEpoch = max(m.baseEpoch, s.record.Epoch)
	o := s.batch.operation(lease.OpRetire, s.ordinal, s.record)
	o.by = s.mutation.By
	if err := s.batch.write(s.before, change{op: o.op, position: o.position, retired: &o}); err != nil {
		return protocol.Outcome{}, err
	}
	return protocol.Outcome{Result: lease.Result{Record: s.record, Now: now, Changed: true}}, nil
}

func whyPermanent(r lease.Record) string {
	if r.ForgottenAtEpoch == 0 {
		return "it has the attribute " + lease.PermanentAttribute +
			"; retire it with its floor only if its owner no longer needs the record"
	}
	return fmt.Sprintf("it has a forgotten floor at epoch %d; removing the floor makes forgotten state valid again, "+
		"so retire it with its floor only after deleting that state", r.ForgottenAtEpoch)
}
