package supervisor

import "time"

// deadline decides when to stop and kill the user's command under "leasenode lock". It does no I/O.
//
// Two processes take part. The "lock" process holds the lease. Its child, the "guard", runs the command and uses this
// type, with readings of its own clock. The guard polls the lock process for the remaining lease time, and counts each
// response from when the poll was sent. A late or missing response therefore stops the command early, never late.
//
// For example, a poll is sent at 10 s, and the response says that 4 s remain. If no other response arrives, the
// command gets SIGTERM at 14 s and, with a grace of 1 s, SIGKILL at 15 s.
type deadline struct {
	phase phase
	grace time.Duration // from heldUntil to the kill

	polledAt time.Duration // time of the last poll
	polling  bool          // a poll is outstanding
	// heldUntil is the time until which the lease is known to be held. Invariant: it is at most the send time of a poll
	// plus the remaining time in its response.
	heldUntil time.Duration

	// orphansUntil is when to kill the "orphans": the processes that outlive the command. If it is nil, they may run
	// for as long as the lease is held.
	orphansUntil *time.Duration
}

// phase is how far a [deadline] has got. It can skip phases, but never goes back.
type phase int

const (
	awaitingLease phase = iota // no response has arrived, so heldUntil is not known
	startDue                   // the lease is held
	running                    // next has returned doStart
	fenceDue                   // the lease is no longer known to be held
	stopping                   // next has returned doFence, and the command has the grace period to exit
	killing                    // next returns doKill from now on
)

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
	d.expire(now)
	switch d.phase {
	case awaitingLease, running:
		if !d.polling && now >= d.pollAt() {
			d.polledAt = now
			d.polling = true
			do = doPoll
		}
	case startDue:
		d.phase = running
		do = doStart
	case fenceDue:
		d.phase = stopping
		do = doFence
	case stopping: // wait for the command to exit
	case killing:
		return doKill, killInterval
	}
	return do, d.delay(now)
}

// expire advances the phase if the lease or a grace period has run out.
func (d *deadline) expire(now time.Duration) {
	switch {
	case d.phase == awaitingLease: // there is no deadline yet
	case now >= d.killAt():
		d.kill()
	case now >= d.heldUntil:
		d.fence()
	}
}

func (d *deadline) mustStop() bool { return d.phase >= fenceDue }

// killAt returns when to kill all processes.
func (d *deadline) killAt() time.Duration {
	at := d.heldUntil + d.grace
	if d.orphansUntil != nil {
		at = min(at, *d.orphansUntil)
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
	switch d.phase {
	case running:
		until = min(until, d.heldUntil, d.killAt())
	case stopping:
		until = min(until, d.killAt())
	}
	if !d.polling && !d.mustStop() {
		until = min(until, d.pollAt())
	}
	return max(0, until-now)
}

// update records the response to the last poll: the remaining lease time at some point after it was
// sent, or 0 if the lease was not held.
func (d *deadline) update(remaining time.Duration) {
	if !d.polling || d.mustStop() {
		return
	}
	d.polling = false
	if remaining <= 0 {
		d.fence()
		return
	}
	d.heldUntil = max(d.heldUntil, d.polledAt+remaining)
	if d.phase == awaitingLease {
		d.phase = startDue
	}
}

// fence makes the following call of next() stop the command, without waiting for d.heldUntil.
func (d *deadline) fence() {
	switch d.phase {
	case awaitingLease, startDue: // there is no command that could use a grace period
		d.phase = killing
	case running:
		d.phase = fenceDue
	}
}

// kill kills all processes immediately.
func (d *deadline) kill() { d.phase = killing }

// limitOrphans starts a grace period, after which the orphans are killed. A second call does not extend it.
func (d *deadline) limitOrphans(now time.Duration) {
	if d.orphansUntil == nil {
		d.orphansUntil = new(now + d.grace)
	}
}

// allowOrphans undoes limitOrphans.
func (d *deadline) allowOrphans() { d.orphansUntil = nil }
