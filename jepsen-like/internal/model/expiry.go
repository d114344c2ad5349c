package model

import (
	"fmt"
	"math"
)

// farFuture is later than any time in a history, and small enough that adding to it does not overflow.
const farFuture = math.MaxInt64 / 4

// expiryRange is when a lease may expire, in milliseconds of the cluster clock. It is a single value, until the model
// assumes that a mutation without a response has taken effect. The time of that mutation is unknown. For example:
//
//  1. The clock is at 5400, and the lease expires at 6000.
//  2. A renewal for 1000 gets no response. It took effect between 5400 and 6000, so the range is 6400..7000. The
//     renewal is now "pending", with happenedBy = 6000.
//  3. The next response has the clock 5700. The renewal happened by then, so the range shrinks to 6400..6700. The
//     renewal is now "resolved".
//  4. That response also shows the expiry, 6550, so the range is a single value again.
//
// The range is from earliest to [expiryRange.latest]. The pending mutation is stored apart, so that step 3 can lower
// the upper end.
type expiryRange struct {
	earliest             int64
	latestWithoutPending int64
	pending              pendingMutation
}

// pendingMutation is a mutation without a response, whose time no later response has limited yet.
type pendingMutation struct {
	exists     bool
	happenedBy int64 // the latest time at which the mutation can have taken effect
	ttl        int64 // the lease lasts this long after the mutation
}

// expiresAt returns a range with a single value.
func expiresAt(at int64) expiryRange {
	return expiryRange{earliest: at, latestWithoutPending: at}
}

// grantedSince returns the expiry of a lease that was granted for ttl, at now or any later time.
func grantedSince(now, ttl int64) expiryRange {
	granted := expiresAt(now + ttl)
	granted.pending = pendingMutation{exists: true, happenedBy: farFuture, ttl: ttl}
	return granted
}

// renewedSince returns the range after a renewal for ttl, at some time between now and the expiry.
func (e expiryRange) renewedSince(now, ttl int64) expiryRange {
	renewal := pendingMutation{exists: true, happenedBy: e.latest(), ttl: ttl}
	if e.pending.exists { // the range must cover both mutations
		renewal.happenedBy = max(renewal.happenedBy, e.pending.happenedBy)
		renewal.ttl = max(renewal.ttl, e.pending.ttl)
	}
	e.pending = renewal
	e.earliest = max(e.earliest, now+ttl)
	e.latestWithoutPending = max(e.latestWithoutPending, e.earliest)
	return e
}

// releasedSince returns the range after a release at some time between now and the expiry. A release sets the expiry to
// its own time, which is like a TTL of 0.
func (e expiryRange) releasedSince(now int64) expiryRange {
	released := expiresAt(now)
	released.pending = pendingMutation{exists: true, happenedBy: e.latest(), ttl: 0}
	return released
}

// resolvedBy returns the range, given that the pending mutation happened no later than now.
func (e expiryRange) resolvedBy(now int64) expiryRange {
	e.pending.happenedBy = min(e.pending.happenedBy, now)
	return expiryRange{earliest: e.earliest, latestWithoutPending: e.latest()}
}

func (e expiryRange) latest() int64 {
	if !e.pending.exists {
		return e.latestWithoutPending
	}
	return max(e.latestWithoutPending, e.pending.happenedBy+e.pending.ttl)
}

func (e expiryRange) contains(at int64) bool { return e.earliest <= at && at <= e.latest() }

func (e expiryRange) String() string {
	switch latest := e.latest(); {
	case latest == e.earliest:
		return fmt.Sprint(e.earliest)
	case latest >= farFuture:
		return fmt.Sprintf("%d or later", e.earliest)
	default:
		return fmt.Sprintf("%d..%d", e.earliest, latest)
	}
}
