package fsm

import (
	"fmt"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// This file implements the lease rules: acquire, renew, release and forget. They are a pure function of the
// previous state and the log entry: no clock, randomness, map order or logging, and no I/O except state reads.
//
// apply_entry.go creates a [step] for each mutation of an entry. The step's batch collects the changes, and
// batch.meta has the cluster-wide state, such as the settings and the cluster clock (now).

// step is the application of one valid mutation to the current record of its key.
//
// Each rule modifies s.record, and ends in one of three ways: [step.changed] stores the record, [step.unchanged]
// succeeds without storing it, and a rejection such as [step.lost] puts an error in the outcome.
type step struct {
	batch    *batchState
	mutation lease.Mutation
	ordinal  uint32
	before   *stored      // the stored record, or nil if the key has none
	record   lease.Record // copy of before.record, or only the key
}

// acquire grants the key with the next epoch, if it is free and no limit forbids that.
func (s step) acquire() (lease.Outcome, error) {
	m, now := s.mutation, s.batch.meta.now
	expired := s.record.ExpiredAt(now)
	if m.RequestID != "" && s.before != nil {
		// A retry returns the grant of the first attempt, or LEASE_LOST if that lease has ended. It
		// never creates a second grant.
		sameRequest := s.before.requestID == m.RequestID && s.record.Owner == m.Owner
		running := !expired && !s.record.Evicted
		if sameRequest && running && !s.before.underwent(lease.OpRelease) {
			return s.unchanged(min(s.record.RemainingAt(now), m.TTL)), nil
		}
		if s.before.isKnownRequest(m.Owner, m.RequestID) {
			return s.lost(), nil
		}
	}

	if err := s.overQuota(); err != nil {
		return lease.Outcome{Err: err}, nil
	}
	remaining, restoring := s.batch.meta.restoring()
	switch {
	case m.TTL > s.batch.meta.settings.TTLLimit():
		return s.batch.ttlTooLong(m.TTL), nil
	case !expired:
		return lease.Outcome{Err: &lease.HeldError{Record: s.record, Remaining: s.record.RemainingAt(now)}}, nil
	case restoring:
		return lease.Outcome{Err: &lease.RestoringError{Key: m.Key, Remaining: remaining}}, nil
	case s.before == nil && s.batch.meta.keys >= s.batch.meta.settings.MaxKeys:
		return lease.Outcome{Err: &lease.ExhaustedError{
			Resource: "keys",
			Limit:    s.batch.meta.settings.MaxKeys,
			Key:      m.Key,
		}}, nil
	case s.record.Epoch == lease.MaxEpoch:
		return lease.Outcome{Err: &lease.ExhaustedError{Resource: "epochs", Limit: lease.MaxEpoch, Key: m.Key}}, nil
	}

	if s.before == nil {
		s.record.Epoch = s.batch.meta.baseEpoch // the key may have had a record before, whose epochs must not repeat
	}
	s.record.Owner = m.Owner
	s.record.Attributes = m.Attributes
	s.record.Evicted = false
	s.record.Epoch++
	s.record.LeaseUntil = now.Add(m.TTL)
	return s.changed(m.TTL)
}

// renew extends the caller's lease, and attaches it to a session if the mutation names one. It never
// shortens a lease.
func (s step) renew() (lease.Outcome, error) {
	if !s.unreleased() || s.record.ExpiredAt(s.batch.meta.now) || s.record.Evicted {
		return s.lost(), nil
	}
	ttl := s.mutation.TTL // also caps the remaining time in the result
	if !s.allowsTTL(ttl) {
		return s.batch.ttlTooLong(ttl), nil
	}

	end := s.batch.meta.now.Add(ttl)
	longer := end > s.record.LeaseUntil
	s.record.LeaseUntil = max(s.record.LeaseUntil, end)
	if err := s.attach(); err != nil {
		return lease.Outcome{}, err
	}

	outcome, err := s.changed(ttl)
	outcome.Result.Changed = longer || s.record.Session != s.before.session()
	outcome.Result.Record.Attributes = nil // the response to a renewal omits them
	return outcome, err
}

// allowsTTL reports whether the lease may be renewed for ttl.
//
// A lease keeps its TTL when an operator lowers the limit. Suppose that the limit drops to 10 s while a holder
// renews a lease of 60 s every 20 s. If its renewals were capped at 10 s, the lease would expire between them.
func (s step) allowsTTL(ttl time.Duration) bool {
	return ttl <= s.batch.meta.settings.TTLLimit() || ttl <= s.before.ttl
}

// release ends the caller's lease, immediately or after the delay in Keep.
func (s step) release() (lease.Outcome, error) {
	if !s.namesLatestGrant() {
		return s.lost(), nil
	}
	now, keep := s.batch.meta.now, s.mutation.Keep
	// After a delayed release, only an immediate one has an effect. Otherwise a client could add any number of
	// releases to the key's history.
	if s.record.ExpiredAt(now) || (keep > 0 && !s.unreleased()) {
		return s.unchanged(s.record.RemainingAt(now)), nil
	}
	s.record.LeaseUntil = min(s.record.LeaseUntil, now.Add(keep))
	return s.changed(s.record.RemainingAt(now))
}

// forget sets ForgottenAtEpoch to the caller's epoch. That tells later owners that the application's data from that
// epoch and all earlier ones is erased.
func (s step) forget() (lease.Outcome, error) {
	now := s.batch.meta.now
	if !s.unreleased() || s.record.ExpiredAt(now) {
		return s.lost(), nil
	}
	if s.record.ForgottenAtEpoch == s.record.Epoch {
		return s.unchanged(s.record.RemainingAt(now)), nil
	}
	s.record.ForgottenAtEpoch = s.record.Epoch
	return s.changed(s.record.RemainingAt(now))
}

// namesLatestGrant reports whether the mutation names the owner and the epoch of the latest grant.
func (s step) namesLatestGrant() bool {
	return s.before != nil && s.record.Owner == s.mutation.Owner && s.record.Epoch == s.mutation.Epoch
}

// unreleased reports whether the mutation names the latest grant, and that grant has not been released. After a
// delayed release it is false, although the key stays taken until the delay is over.
func (s step) unreleased() bool { return s.namesLatestGrant() && !s.before.underwent(lease.OpRelease) }

// lost returns the rejection for a caller that does not hold the lease that it names.
func (s step) lost() lease.Outcome {
	return lease.Outcome{Err: &lease.LostError{Record: s.record, Remaining: s.record.RemainingAt(s.batch.meta.now)}}
}

func (b *batchState) ttlTooLong(ttl time.Duration) lease.Outcome {
	return lease.Outcome{Err: &lease.InvalidError{
		Field:   "ttl_ms",
		Problem: fmt.Sprintf("is %d", ttl.Milliseconds()),
		Limit:   fmt.Sprintf("at most %d in this cluster (leasenode settings)", b.meta.settings.MaxTTL),
	}}
}

// unchanged returns the outcome of a mutation that is a no-op.
func (s step) unchanged(remaining time.Duration) lease.Outcome {
	return lease.Outcome{Result: lease.Result{Record: s.record, Now: s.batch.meta.now, Remaining: remaining}}
}

// changed adds the operation to the record's history, writes the record and returns the outcome.
// Every change other than a renewal detaches the lease from its session, which then stops extending it.
func (s step) changed(remaining time.Duration) (lease.Outcome, error) {
	o := s.batch.operation(s.mutation.Op, s.ordinal, s.record)
	o.by = s.mutation.By
	o.requestID = s.mutation.RequestID
	var after *stored
	if o.op == lease.OpRenew {
		after = s.before.renewed(s.record, o.moment, s.batch.meta.settings)
	} else {
		if err := s.detach(); err != nil {
			return lease.Outcome{}, err
		}
		after = s.before.extended(s.record, o, s.batch.meta.settings)
	}

	if err := s.batch.write(s.before, change{op: o.op, position: o.position, after: after}); err != nil {
		return lease.Outcome{}, err
	}
	s.batch.meta.longestTTL = max(s.batch.meta.longestTTL, s.mutation.TTL)
	return lease.Outcome{Result: lease.Result{
		Record:    after.record,
		Now:       s.batch.meta.now,
		Remaining: remaining,
		Changed:   true,
	}}, nil
}
