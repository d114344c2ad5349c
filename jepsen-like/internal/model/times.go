package model

import (
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

// times has the times of an operation, in whole milliseconds.
//
// The store subtracts exact times and then rounds, so remaining may differ by one from expiry - clock. An owner must
// not overestimate its time, so a mutation's result is rounded down. Reads and rejections are rounded up.
type times struct {
	ttl       int64 // as requested
	clock     int64 // the cluster clock in the response
	expiry    int64 // the expiry in the response
	remaining int64 // the time left in the response
}

// timesOf rounds the times of op as the API does.
func timesOf(op history.Op) times {
	t := times{ttl: op.TTL.Milliseconds(), clock: op.Now.Millis(), expiry: op.Record.LeaseUntil.Millis()}
	if op.Outcome == history.OK && op.Kind != history.Get {
		t.remaining = op.Remaining.Milliseconds()
	} else {
		t.remaining = (op.Remaining + time.Millisecond - 1).Milliseconds()
	}
	return t
}

// remainingIsRoundedUp reports whether remaining is the time until the expiry, rounded up.
func (t times) remainingIsRoundedUp() bool {
	left := t.expiry - t.clock
	return t.remaining == left || t.remaining == left+1
}

// remainingIsRoundedDown reports whether remaining is the time until the expiry, rounded down.
func (t times) remainingIsRoundedDown() bool {
	left := t.expiry - t.clock
	return t.remaining == left || t.remaining == max(0, left-1)
}

// remainingIsCappedAtTTL is like remainingIsRoundedDown for a retried acquire, which reports no more than its TTL.
func (t times) remainingIsCappedAtTTL() bool {
	left := t.expiry - t.clock
	return t.remaining == min(left, t.ttl) || t.remaining == max(0, min(left-1, t.ttl))
}
