// Package alarm calls or starts tenants for their alarms. It reaches the rest of the proxy only through [Replica] and
// [Route]. Start with [Service]. The decisions are in calls.go and queue.go, which have no locks, clocks or I/O.
//
// An alarm is a row with a time in the tenant's own database. Only the tenant's owner calls the application, when its own
// clock and that table say so; see [Calls]. Everything else merely starts tenants that have no owner, and may do so too
// often; see [Queue].
//
// The table alone says whether an alarm is done. A response could be lost, or precede a commit that is.
package alarm

import (
	"cmp"
	"slices"
	"time"
)

const (
	// minInterval is the least time between two calls of a tenant, in case its handler keeps setting alarms for now.
	minInterval = 100 * time.Millisecond
	// The wait after a failure doubles within this range, and the attempts never end.
	minBackoff = time.Second
	maxBackoff = 5 * time.Minute
	// workInterval is the time between the calls of a handler that commits, but leaves its alarm as it is, as for a
	// queue of jobs. It may only be recording its own failure.
	workInterval = time.Second
	// noTime is the earliest of all [Times]. It stands for 0, and for a time that cannot be read.
	noTime = 1
	// maxTimeout is as long as a call's timeout grows.
	maxTimeout = 15 * time.Minute
)

// Times are those of a tenant's alarms, in milliseconds since 1970. They are positive, and in order.
type Times []int64

// First returns the earliest, or zero.
func (t Times) First() time.Time {
	if len(t) == 0 {
		return time.Time{}
	}
	return time.UnixMilli(t[0])
}

// split separates those that are due at a time from the later ones.
func (t Times) split(at time.Time) (due, later Times) {
	i, _ := slices.BinarySearch(t, at.UnixMilli()+1)
	return t[:i], t[i:]
}

// digest stands for a set of times.
type digest struct{ count, sum int64 }

func (t Times) digest() digest {
	d := digest{count: int64(len(t))}
	for _, at := range t {
		d.sum += at
	}
	return d
}

// backoff returns the wait after that many failures in a row, which is at least 1.
func backoff(failures int) time.Duration { return min(minBackoff<<min(failures-1, 16), maxBackoff) }

// Calls is what an owner remembers of its calls to a tenant. The zero value has none.
type Calls struct {
	began    time.Time // the latest call
	left     digest    // of the alarms that were due then, and that it has left
	retryAt  time.Time // for those
	dueSince time.Time // the first call that has left an alarm with noTime
	failures int       // calls in a row that have done nothing
	timeouts int       // those of them that were cut
	unclean  int       // closes in a row that were not clean, since the last success
}

// Failures returns how many calls in a row have neither changed a due alarm nor done other work.
func (c Calls) Failures() int { return c.failures }

// Next returns when to call, or zero if there is no alarm. Only the alarms that a call has left wait for a backoff.
func (c Calls) Next(t Times, now time.Time) time.Time {
	if c.began.After(now) { // the clock was set back
		c = Calls{}
	}
	left, later := t.split(c.began)
	next := later.First()
	switch {
	case len(left) == 0:
	case left.digest() != c.left: // an alarm was set for the past
		next = left.First()
	case next.IsZero() || c.retryAt.Before(next):
		next = c.retryAt
	}
	if earliest := c.began.Add(minInterval); !next.IsZero() && next.Before(earliest) {
		return earliest
	}
	return next
}

// Due returns when the first alarm is or was due, or zero. One with no time has been due since its first call.
func (c Calls) Due(t Times, now time.Time) time.Time {
	if len(t) > 0 && t[0] == noTime {
		return cmp.Or(c.dueSince, now)
	}
	return t.First()
}

// Lateness returns how late a call at now is for the first alarm that has become due since the previous one. ok is
// false if there is none.
func (c Calls) Lateness(t Times, now time.Time) (late time.Duration, ok bool) {
	_, later := t.split(c.began)
	_, later = later.split(time.UnixMilli(noTime))
	return now.Sub(later.First()), len(later) > 0 && !later.First().After(now)
}

// Timeout returns how long the next call may take. It doubles after each that was cut, so a slow handler finishes in the end.
func (c Calls) Timeout(first time.Duration) time.Duration {
	if first >= maxTimeout {
		return first
	}
	return min(first<<min(c.timeouts, 16), maxTimeout)
}

// Call is one request to the application.
type Call struct {
	Began, Ended time.Time
	// Before and After are the tenant's alarms. After is the same as Before if it is not known to be stored.
	Before, After Times
	TimedOut      bool
	// HasWorked means that the handler has reported success, and that a commit was stored meanwhile.
	HasWorked bool
}

// After returns c with one more call. One that has done some of its work is repeated without a backoff.
func (c Calls) After(call Call) Calls {
	before, _ := call.Before.split(call.Began)
	after, _ := call.After.split(call.Began)
	next := Calls{began: call.Began, left: after.digest(), retryAt: call.Ended}
	if len(after) > 0 && after[0] == noTime {
		next.dueSince = c.Due(after, call.Began)
	}
	switch {
	case len(after) == 0 || after.digest() != before.digest():
	case call.HasWorked:
		next.retryAt = call.Began.Add(workInterval)
	default:
		next.failures, next.timeouts, next.unclean = c.failures+1, c.timeouts, c.unclean
		next.retryAt = call.Ended.Add(backoff(next.failures))
		if call.TimedOut {
			next.timeouts++
		}
	}
	return next
}

// Close is the end of a tenant's epoch.
type Close struct {
	At time.Time
	// WokenAt is when an alarm has started the epoch, or zero if something else has.
	WokenAt time.Time
	// Planned is the next start that a clean close has stored. It is zero after any other.
	Planned time.Time
	// Last are the alarms as they were last read. After a close that was not clean, the store may have others.
	Last Times
}

// AfterClose returns c for the tenant's next epoch, and when to start that. A close that is not clean leaves the tenant
// due in the store, whatever its alarms. If that repeats, the starts back off, but not past a call that is known.
func (c Calls) AfterClose(end Close) (Calls, time.Time) {
	if !end.Planned.IsZero() {
		c.unclean = 0
		return c, end.Planned
	}
	if end.WokenAt.IsZero() {
		c.unclean = 0
	}
	c.unclean++
	wait := backoff(c.unclean)
	if next := c.Next(end.Last, end.At); next.After(end.WokenAt) { // an earlier one has had its chance in this epoch
		wait = min(wait, max(minBackoff, next.Sub(end.At)))
	}
	return c, end.At.Add(wait)
}
