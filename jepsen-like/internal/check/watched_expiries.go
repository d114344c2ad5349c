package check

import (
	"math"
	"slices"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// expiryChecker checks that a watcher receives an Expired event for each lease that runs out. For example, a lease
// lasts until 50 s. If an event with the cluster time 51 s arrives before that lease's Expired event, one is missing.
// The checker follows the events of one [segment], an uninterrupted part of a watch.
//
// That works only if the watcher sees every extension of a lease. So it skips watchers that receive no renewal events,
// which [compareWatchers] covers, and leases that a session extends, which [sessions] covers.
type expiryChecker struct {
	*checkResult
	segment *segment
	keys    map[string]*watchedKey // the watcher's current view
	// No held lease expires before noneBefore. Scanning all keys is slow, and unnecessary until then.
	noneBefore lease.Instant
}

// expect notes an expiry that an event has set.
func (c *expiryChecker) expect(expiry lease.Instant) { c.noneBefore = min(c.noneBefore, expiry) }

// checkBefore reports the leases whose expiry event should have preceded the event w.
func (c *expiryChecker) checkBefore(w history.Watched) {
	overdue := func(expiry lease.Instant) bool {
		// One log entry can expire several leases. Their events have the same time, and arrive in order of expiry. So
		// if w is the event of a lease that expired at 49 s, that of a lease that expired at 50 s may still come.
		mayStillCome := w.Event == lease.Expired.String() && expiry >= w.LeaseUntil
		return expiry.Millis() < w.At.Millis() && !mayStillCome
	}
	if c.segment.seesRenewals && overdue(c.noneBefore) {
		c.report(w.At, overdue)
		c.noneBefore = c.earliestExpiry()
	}
}

// checkAtEnd reports the leases whose expiry event should have come before the end of the segment.
func (c *expiryChecker) checkAtEnd() {
	end := c.segment.endClock
	c.report(end, func(expiry lease.Instant) bool { return expiry.Millis() < end.Millis() })
}

// report records a violation for each held lease whose expiry is overdue. now is only for the message.
func (c *expiryChecker) report(now lease.Instant, overdue func(expiry lease.Instant) bool) {
	var late []string
	for key, k := range c.keys {
		if c.awaitsExpiry(k) && overdue(k.record.LeaseUntil) {
			late = append(late, key)
		}
	}
	slices.Sort(late)
	for _, key := range late {
		k := c.keys[key]
		c.violation(watchViolation(k.record,
			"%s received no expiry event by clock %d ms for epoch %d, which expired at %d ms",
			c.segment.watcher, now.Millis(), k.record.Epoch, k.record.LeaseUntil.Millis()))
		k.status = unclear // report it only once
	}
}

func (c *expiryChecker) earliestExpiry() lease.Instant {
	earliest := lease.Instant(math.MaxInt64)
	for _, k := range c.keys {
		if c.awaitsExpiry(k) {
			earliest = min(earliest, k.record.LeaseUntil)
		}
	}
	return earliest
}

// awaitsExpiry reports whether the watcher considers k held, and knows when its lease expires.
func (c *expiryChecker) awaitsExpiry(k *watchedKey) bool {
	return k.status == isHeld && k.knowsExpiry(c.segment.seesRenewals)
}
