package supervisor

import "time"

// deadline decides when to stop and kill the user's command under "leasenode lock". It does no I/O. Two processes take
// part: "lock" holds the lease, and its child, the "guard", runs the command and uses this type. The guard polls lock
// for the remaining lease time, and counts each response from when the poll was sent. A late or missing response
// therefore stops the command early, never late.
//
// Times are readings of the guard's clock.
//
// For example, a poll is sent at 10 s, and the response says that 4 s remain. If no other response arrives, the
// command gets SIGTERM at 14 s and, with a grace of 1 s, SIGKILL at 15 s.
//
// These flags are normally set in this order, and are never cleared:
//
//	known      The first response has arrived.
//	started    next() has returned doStart.
//	fenced     heldUntil has passed, or lock has reported that the lease is not held.
//	fenceSent  next() has returned doFence.
//	killing    The grace period is over. From now on, next() returns only doKill.
//
// If kill() is called, or the lease ends before the command has started, d.killing is set with no grace period.
type deadline struct {
	grace time.Duration // from heldUntil to the kill

	polledAt time.Duration // time of the last poll
	polling  bool          // a poll is outstanding
	known    bool          // heldUntil is valid
	// heldUntil is the time until which the lease is known to be held. Invariant: it is at most the send time of a poll
	// plus the remaining time in its response.
	heldUntil time.Duration

	started     bool          // the command has started
	fenced      bool          // the command has to stop
	fenceSent   bool          // SIGTERM was sent
	killing     bool          // everything has to be killed
	exited      bool          // the command has exited on its own
	leftoversBy time.Duration // when to kill processes that outlive the command
}

// action is what the guard has to do next.
type action int

const (
	doNothing action = iota
	doPoll           // ask lock for the remaining lease time
	doStart          // start the command
	doFence          // send it SIGTERM
	doKill           // kill all its processes
)

const (
	maxDelay     = 250 * time.Millisecond // between calls to next(), and between polls
	minDelay     = 2 * time.Millisecond   // between polls
	killInterval = 5 * time.Millisecond   // between two kills: killed processes may leave orphans
)

// next returns the action that is due at now, and records it as taken. It also returns how long to
// wait until the next call.
func (d *deadline) next(now time.Duration) (do action, delay time.Duration) {
	if d.known && now >= d.heldUntil {
		d.fenced = true
	}
	graceIsOver := d.known && now >= d.killAt()
	fencedBeforeStart := d.fenced && !d.started
	if graceIsOver || fencedBeforeStart {
		d.killing = true
	}

	switch {
	case d.killing:
		return doKill, killInterval
	case d.fenced && !d.fenceSent:
		d.fenceSent = true
		do = doFence
	case d.fenced: // wait for the command to exit
	case d.known && !d.started:
		d.started = true
		do = doStart
	case !d.polling && now >= d.pollAt():
		d.polledAt = now
		d.polling = true
		do = doPoll
	}
	return do, d.delay(now)
}

// killAt returns when to kill all processes. It requires d.known.
func (d *deadline) killAt() time.Duration {
	at := d.heldUntil + d.grace
	if d.exited {
		at = min(at, d.leftoversBy)
	}
	return at
}

// pollAt returns when to poll next. Polls become more frequent near the deadline.
func (d *deadline) pollAt() time.Duration {
	interval := (d.heldUntil - d.polledAt) / 4
	return d.polledAt + min(maxDelay, max(minDelay, interval))
}

// delay returns the time until the next action may be due. It is capped because timers stop while
// the machine is suspended, but the guard's clock does not.
func (d *deadline) delay(now time.Duration) time.Duration {
	until := now + maxDelay
	if d.known {
		until = min(until, d.killAt())
	}
	if d.known && !d.fenced {
		until = min(until, d.heldUntil)
	}
	if !d.polling && !d.fenced {
		until = min(until, d.pollAt())
	}
	return max(0, until-now)
}

// update records the response to the last poll: the remaining lease time at some point after it was
// sent, or 0 if the lease was not held.
func (d *deadline) update(remaining time.Duration) {
	if !d.polling || d.fenced {
		return
	}
	d.polling = false
	if remaining <= 0 {
		d.fenced = true
		return
	}
	d.heldUntil = max(d.heldUntil, d.polledAt+remaining)
	d.known = true
}

// fence makes the following call of next() stop the command, without waiting for d.heldUntil.
func (d *deadline) fence() { d.fenced = true }

// kill kills all processes immediately.
func (d *deadline) kill() { d.killing = true }

// exit records that the command exited on its own. Remaining processes get the grace period to exit
// too.
func (d *deadline) exit(now time.Duration) {
	if !d.exited {
		d.exited = true
		d.leftoversBy = now + d.grace
	}
}

// drain cancels the grace period that exit() has begun. The processes that the command has left behind may then run for
// as long as the lease is held.
func (d *deadline) drain() { d.exited = false }

// backstop is the counterpart of [deadline] in the lock process. If the guard hangs, lock has to kill the
// command itself, and backstop decides when.
type backstop struct {
	wait      time.Duration // how long the guard has after the deadline
	heldUntil time.Duration // the last deadline sent to the guard
}

// record notes how much lease time lock has reported to the guard. The caller must read the clock before the lease, so
// that now+remaining is never too late.
func (b *backstop) record(now, remaining time.Duration) {
	if remaining > 0 {
		b.heldUntil = now + remaining
	}
}

// left returns how long to wait for the guard when lock notices the fence at now.
//
// The wait counts from the lease's deadline, as the guard's grace period does. Lock can notice the fence long before
// that deadline, after an eviction, or long after it, if lock itself was suspended.
func (b *backstop) left(now time.Duration) time.Duration {
	return max(0, b.heldUntil+b.wait-now)
}
