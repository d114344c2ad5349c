package check

import (
	"slices"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// At the end of a run, the harness reads the final record of each key. That should match what the watchers saw last, or
// a change was lost. But the watchers stop first, and a request can still be in flight then, because it has timed out
// or comes from a holder. This file decides whether such a late request can explain a mismatch.

// lateChange is a difference between a watcher's last view of a key and the key's final record.
type lateChange struct {
	subject *subject
	watched *segment      // what the watcher received
	runEnd  time.Duration // in harness time
	from    lease.Record  // the last record that the watcher saw
	to      lease.Record  // the final record; empty if the key has none
}

// isPossible reports whether a late request can have turned c.from into c.to.
func (c lateChange) isPossible() bool {
	if c.to.Key == "" { // the record is gone, which takes a request to retire the key whose outcome is unknown
		retirements := c.subject.grants[c.from.Key].retirements.requests
		return slices.ContainsFunc(retirements, indeterminate)
	}
	validRecord := c.validExpiry() && c.validGrant() && c.validFloor() && c.validEviction()
	return validRecord && c.mayBeRequested()
}

// validExpiry reports whether the new expiry can have been set after the watcher stopped. If the watcher stops at
// cluster time 50 s, the run lasts 2 s longer, and the TTL is 3 s, the expiry must be between 50 s and 55 s.
func (c lateChange) validExpiry() bool {
	stoppedAt := c.watched.endClock
	limit := stoppedAt.Add(c.unwatchedTime() + c.longestTTL())
	return c.to.LeaseUntil.Millis() >= stoppedAt.Millis() && c.to.LeaseUntil < limit
}

// unwatchedTime returns how long the run lasted after the watcher's last event.
func (c lateChange) unwatchedTime() time.Duration {
	events := c.watched.events
	if len(events) == 0 {
		return c.runEnd
	}
	return c.runEnd - events[len(events)-1].When
}

// longestTTL returns the most time that any event shows as left on the key's lease.
func (c lateChange) longestTTL() time.Duration {
	var longest time.Duration
	for _, w := range c.watched.events {
		if w.Key == c.to.Key {
			longest = max(longest, w.LeaseUntil.Sub(w.At))
		}
	}
	return longest
}

// validGrant reports whether the grant is the same, or a later one with a new expiry.
func (c lateChange) validGrant() bool {
	if c.to.Epoch == c.from.Epoch {
		return c.to.Owner == c.from.Owner
	}
	return c.to.Epoch > c.from.Epoch && c.to.LeaseUntil != c.from.LeaseUntil
}

// validFloor checks the "floor", the epoch up to which the key's data was declared erased. An owner can raise it only
// to its own epoch, so a new floor must lie between the epochs of the two records.
func (c lateChange) validFloor() bool {
	floor := c.to.ForgottenAtEpoch
	return floor == c.from.ForgottenAtEpoch || (floor >= c.from.Epoch && floor <= c.to.Epoch)
}

// validEviction checks the Evicted flag. Only an eviction sets it, and only a new grant clears it.
func (c lateChange) validEviction() bool {
	if c.to.Evicted {
		alreadyEvicted := c.from.Evicted && c.to.Epoch == c.from.Epoch
		return alreadyEvicted || len(c.subject.grants[c.to.Key].evictions[c.to.Epoch]) > 0 // or one was requested
	}
	return !c.from.Evicted || c.to.Epoch > c.from.Epoch
}

// mayBeRequested reports whether there was a matching request that is "indeterminate": it may have taken effect
// without an acknowledgment.
func (c lateChange) mayBeRequested() bool {
	if !c.subject.fullyRecorded(c.from.Key) {
		return true // the requests of holders are not recorded
	}
	return slices.ContainsFunc(c.subject.ops[c.to.Key], func(op history.Op) bool {
		ownerMatches := op.Owner == c.to.Owner || op.Kind.IsAdmin()
		epochMatches := op.Kind == history.Acquire || op.Epoch == c.to.Epoch
		return indeterminate(op) && ownerMatches && epochMatches
	})
}
