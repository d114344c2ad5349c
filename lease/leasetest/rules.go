package leasetest

import (
	"maps"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// decide applies a valid mutation to a key's state. It is the store's contract as a pure function.
//
// [Memory] calls it for each mutation of a key. before.released is set once the owner has released the lease. If
// that release had a delay (Keep), the lease has not expired yet, but its owner can no longer use it.
func decide(before keyState, m protocol.Mutation, now lease.Instant) (after keyState, changed bool, err error) {
	if m.Op == lease.OpAcquire {
		return acquire(before, m, now)
	}
	r := before.record
	expired := r.ExpiredAt(now)
	isCurrentGrant := r.Owner == m.Owner && r.Epoch == m.Epoch
	ended := expired || before.released
	// The other operations need the current grant, and all but a release need it to be live.
	if !isCurrentGrant || (ended && m.Op != lease.OpRelease) {
		return before, false, lost(r, now)
	}

	after = before
	switch m.Op {
	case lease.OpRenew:
		after.record.LeaseUntil = max(r.LeaseUntil, now.Add(m.TTL))
	case lease.OpRelease:
		// A release with Keep leaves the key taken for that long. After that release, another with Keep changes
		// nothing, but one without Keep still frees the key.
		isRepeat := before.released && m.Keep != 0
		if !expired && !isRepeat {
			after.record.LeaseUntil = min(r.LeaseUntil, now.Add(m.Keep))
			after.released = true
			return after, true, nil
		}
	case lease.OpForget:
		after.record.ForgottenAtEpoch = r.Epoch
	}
	changed = after.record.LeaseUntil != r.LeaseUntil || after.record.ForgottenAtEpoch != r.ForgottenAtEpoch
	return after, changed, nil
}

// acquire is the part of [decide] for an acquire.
func acquire(before keyState, m protocol.Mutation, now lease.Instant) (after keyState, changed bool, err error) {
	r := before.record
	switch {
	case before.isRetryOfGrant(m) && !r.ExpiredAt(now) && !before.released:
		// A retry gets its grant again.
		return before, false, nil
	case before.isRetryOfGrant(m) || before.history.isKnownRequest(m.Owner, m.RequestID):
		// A retry whose grant has ended must not get a second one.
		return before, false, lost(r, now)
	case !r.ExpiredAt(now):
		return before, false, &lease.HeldError{Record: resultAt(r, now).Record, Remaining: r.RemainingAt(now)}
	}

	after = before
	after.requestID = m.RequestID
	after.released = false
	after.record.Owner = m.Owner
	after.record.Epoch++
	after.record.LeaseUntil = now.Add(m.TTL)
	after.record.Attributes = maps.Clone(m.Attributes)
	return after, true, nil
}

// isRetryOfGrant reports whether m is a retry of the acquire that created the current grant.
func (s keyState) isRetryOfGrant(m protocol.Mutation) bool {
	return m.RequestID != "" && m.RequestID == s.requestID && m.Owner == s.record.Owner
}

func lost(r lease.Record, now lease.Instant) error {
	return &lease.LostError{Record: resultAt(r, now).Record, Remaining: r.RemainingAt(now)}
}
