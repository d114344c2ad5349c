package fsm

import (
	"fmt"
	"time"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// This file implements the lease rules: acquire, renew, release and forget. They are a pure function of the previous
// state and the log entry: no clock, randomness, map order or logging, and no I/O except state reads.
//
// s.batch is the log entry that is being applied. s.batch.meta is the cluster-wide state, and s.batch.meta.now is the
// cluster clock.

// step is the application of one valid mutation to the current record of its key.
//
// A rule modifies s.record and then stores it. A rejection, such as "held", goes in Outcome.Err. The separate error
// result is for corrupt state or a bug, and stops the node.
type step struct {
	batch    *batchState
	mutation protocol.Mutation
	ordinal  uint32       // the mutation's position in the log entry
	before   *stored      // the stored record, or nil if the key has none
	record   lease.Record // copy of before.record, or only the key
}

// acquire grants the key with the next epoch, if it is free and no limit forbids that.
func (s step) acquire() (protocol.Outcome, error) {
	if outcome, isRetry := s.outcomeOfRetry(); isRetry {
		return outcome, nil
	}
	if err := s.checkAcquire(); err != nil {
		return protocol.Outcome{Err: err}, nil
	}

	m, now := s.mutation, s.batch.meta.now
	if s.before == nil {
		// The key may have had a record that was deleted, or lost before a restore. baseEpoch is at least as high as
		// the epochs of all such records, so none repeats.
		s.record.Epoch = s.batch.meta.baseEpoch
	}
	s.record.Owner = m.Owner
	s.record.Attributes = m.Attributes
	s.record.Evicted = false
	s.record.Epoch++
	s.record.LeaseUntil = now.Add(m.TTL)
	return s.changed(m.TTL)
}

// outcomeOfRetry recognizes an acquire that was granted before. Its outcome is that grant, or LEASE_LOST if the
// lease has ended. A retry never creates a second grant.
func (s step) outcomeOfRetry() (outcome protocol.Outcome, isRetry bool) {
	m, now := s.mutation, s.batch.meta.now
	if m.RequestID == "" || s.before == nil {
		return protocol.Outcome{}, false
	}
	isLatestGrant := s.before.requestID == m.RequestID && s.record.Owner == m.Owner
	switch {
	case isLatestGrant && s.active() && !s.record.Evicted:
		return s.unchanged(min(s.record.RemainingAt(now), m.TTL)), true
	case s.before.isKnownRequest(m.Owner, m.RequestID): // its grant has ended, or was evicted
		return s.lost(), true
	default:
		return protocol.Outcome{}, false
	}
}

// checkAcquire returns why the key cannot be granted, or nil.
func (s step) checkAcquire() error {
	if err := s.overQuota(); err != nil {
		return err
	}
	m, now := s.mutation, s.batch.meta.now
	remaining, restoring := s.batch.meta.restoring()
	switch {
	case m.TTL > s.batch.meta.settings.TTLLimit():
		return s.batch.ttlTooLong(m.TTL).Err
	case !s.record.ExpiredAt(now):
		return &lease.HeldError{Record: s.record, Remaining: s.record.RemainingAt(now)}
	case restoring:
		return &lease.RestoringError{Key: m.Key, Remaining: remaining}
	case s.before == nil && s.batch.meta.keys >= s.batch.meta.settings.MaxKeys:
		return &lease.ExhaustedError{Resource: "keys", Limit: s.batch.meta.settings.MaxKeys, Key: m.Key}
	case s.record.Epoch == lease.MaxEpoch:
		return &lease.ExhaustedError{Resource: "epochs", Limit: lease.MaxEpoch, Key: m.Key}
	}
	return nil
}

// renew extends the caller's lease, and attaches it to a session if the mutation names one. It never
// shortens a lease.
func (s step) renew() (protocol.Outcome, error) {
	if !s.namesLatestGrant() || !s.active() || s.record.Evicted {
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
		return protocol.Outcome{}, err
	}

	o := s.operation()
	if err := s.store(o, s.before.withRenewal(s.record, o.moment, s.batch.meta.settings)); err != nil {
		return protocol.Outcome{}, err
	}

	attached := s.record.Session != s.before.session()
	result := lease.Result{Record: s.record, Now: s.batch.meta.now, Remaining: ttl, Changed: longer || attached}
	result.Record.Attributes = nil // the response to a renewal omits them
	return protocol.Outcome{Result: result}, nil
}

// allowsTTL reports whether the lease may be renewed for ttl.
//
// A lease keeps its TTL when an operator lowers the limit. Suppose that the limit drops to 10 s while a holder
// renews a lease of 60 s every 20 s. If its renewals were capped at 10 s, the lease would expire between them.
func (s step) allowsTTL(ttl time.Duration) bool {
	return ttl <= s.batch.meta.settings.TTLLimit() || ttl <= s.before.ttl
}

// release ends the caller's lease, immediately or after the delay in Keep.
func (s step) release() (protocol.Outcome, error) {
	if !s.namesLatestGrant() {
		return s.lost(), nil
	}
	now, keep := s.batch.meta.now, s.mutation.Keep
	// A second delayed release has no effect. Otherwise a client could add any number of releases to the key's history.
	isSecondDelayedRelease := keep > 0 && s.released()
	if s.record.ExpiredAt(now) || isSecondDelayedRelease {
		return s.unchanged(s.record.RemainingAt(now)), nil
	}
	s.record.LeaseUntil = min(s.record.LeaseUntil, now.Add(keep))
	return s.changed(s.record.RemainingAt(now))
}

// forget sets ForgottenAtEpoch to the caller's epoch. That tells later owners that the application's data from that
// epoch and all earlier ones is erased.
func (s step) forget() (protocol.Outcome, error) {
	now := s.batch.meta.now
	if !s.namesLatestGrant() || !s.active() {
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

// active reports whether the latest grant is neither released nor expired.
func (s step) active() bool { return !s.released() && !s.record.ExpiredAt(s.batch.meta.now) }

// released reports whether the latest grant was released, even with a delay that is not over yet.
func (s step) released() bool { return s.before.underwent(lease.OpRelease) }

// lost returns the rejection for a caller that does not hold the lease that it names.
func (s step) lost() protocol.Outcome {
	return protocol.Outcome{Err: &lease.LostError{Record: s.record, Remaining: s.record.RemainingAt(s.batch.meta.now)}}
}

func (b *batchState) ttlTooLong(ttl time.Duration) protocol.Outcome {
	return protocol.Outcome{Err: &lease.InvalidError{
		Field:   "ttl_ms",
		Problem: fmt.Sprintf("is %d", ttl.Milliseconds()),
		Limit:   fmt.Sprintf("at most %d in this cluster (leasenode settings)", b.meta.settings.MaxTTL),
	}}
}

// unchanged returns the outcome of a mutation that is a no-op.
func (s step) unchanged(remaining time.Duration) protocol.Outcome {
	return protocol.Outcome{Result: lease.Result{Record: s.record, Now: s.batch.meta.now, Remaining: remaining}}
}

// changed stores the result of any operation but a renewal, and returns the outcome. Such an operation detaches the
// lease from its session, which then stops extending it.
func (s step) changed(remaining time.Duration) (protocol.Outcome, error) {
	o := s.operation()
	if err := s.detach(); err != nil {
		return protocol.Outcome{}, err
	}
	after := s.before.withOperation(s.record, o, s.batch.meta.settings)
	if err := s.store(o, after); err != nil {
		return protocol.Outcome{}, err
	}
	result := lease.Result{Record: after.record, Now: s.batch.meta.now, Remaining: remaining, Changed: true}
	return protocol.Outcome{Result: result}, nil
}

// operation returns the mutation as the key's history records it.
func (s *step) operation() operation {
	o := s.batch.operation(s.mutation.Op, s.ordinal, s.record)
	o.by = s.mutation.By
	o.requestID = s.mutation.RequestID
	return o
}

// store replaces the key's record by after, the result of o.
func (s *step) store(o operation, after *stored) error {
	if err := s.batch.write(s.before, change{op: o.op, position: o.position, after: after}); err != nil {
		return err
	}
	s.batch.meta.longestTTL = max(s.batch.meta.longestTTL, s.mutation.TTL)
	return nil
}
