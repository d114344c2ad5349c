package lockrun

import "time"

// deadline decides when the guard stops and kills the command, without doing it. It knows
// from lock's answers how long the lease is held, and counts each answer from its question:
// a late or missing answer stops the command early, never late.
//
// Times are readings of the guard's clock.
type deadline struct {
	grace time.Duration // from heldUntil to the kill

	askedAt time.Duration // time of the latest question
	asking  bool          // the latest question has no answer
	known   bool          // there was an answer
	// heldUntil is how long the lease is known to be held. Invariant: it is at most the time
	// of an answered question plus the answer.
	heldUntil time.Duration

	started     bool          // the command has started
	fenced      bool          // the command has to stop
	fenceSent   bool          // the command was asked to stop
	killing     bool          // everything has to be killed
	exited      bool          // the command has exited on its own
	leftoversBy time.Duration // when what an exited command left behind is killed
}

// action is what the guard has to do next.
type action int

const (
	doNothing action = iota
	doAsk
	doStart
	doFence
	doKill
)

const (
	maxPause  = 250 * time.Millisecond // between two calls of next, and between two questions
	minPause  = 2 * time.Millisecond   // between two questions
	killPause = 5 * time.Millisecond   // between two kills: killed processes may leave orphans
)

// next returns what is due at now, and how long to wait until the next call.
func (d *deadline) next(now time.Duration) (do action, pause time.Duration) {
	if d.known && now >= d.heldUntil {
		d.fenced = true
	}
	if d.known && now >= d.killAt() || d.fenced && !d.started {
		d.killing = true
	}
	switch {
	case d.killing:
		return doKill, killPause
	case d.fenced && !d.fenceSent:
		d.fenceSent = true
		do = doFence
	case d.fenced:
	case d.known && !d.started:
		d.started = true
		do = doStart
	case !d.asking && now >= d.askAt():
		d.askedAt, d.asking = now, true
		do = doAsk
	}
	return do, d.pause(now)
}

// killAt is when everything is killed, once there was an answer.
func (d *deadline) killAt() time.Duration {
	at := d.heldUntil + d.grace
	if d.exited {
		at = min(at, d.leftoversBy)
	}
	return at
}

// askAt is when to ask again: the closer the deadline, the sooner.
func (d *deadline) askAt() time.Duration {
	return d.askedAt + min(maxPause, max(minPause, (d.heldUntil-d.askedAt)/4))
}

// pause returns the time until something may be due. It is short: while the machine sleeps
// timers stand still, and the guard's clock does not.
func (d *deadline) pause(now time.Duration) time.Duration {
	until := now + maxPause
	if d.known {
		until = min(until, d.killAt())
	}
	if d.known && !d.fenced {
		until = min(until, d.heldUntil)
	}
	if !d.asking && !d.fenced {
		until = min(until, d.askAt())
	}
	return max(0, until-now)
}

// result is called with lock's answer to the latest question: how long the lease was held at
// some time after the question, 0 if it was not.
func (d *deadline) result(remaining time.Duration) {
	if !d.asking || d.fenced {
		return
	}
	d.asking = false
	if remaining <= 0 {
		d.fenced = true
		return
	}
	d.heldUntil, d.known = max(d.heldUntil, d.askedAt+remaining), true
}

// fence stops the command, whatever the time.
func (d *deadline) fence() { d.fenced = true }

// kill kills everything, whatever the time.
func (d *deadline) kill() { d.killing = true }

// exit is called when the command has exited on its own. What it has left behind gets the
// grace to exit too.
func (d *deadline) exit(now time.Duration) {
	if !d.exited {
		d.exited, d.leftoversBy = true, now+d.grace
	}
}

// backstop decides when lock kills the command itself, since its guard has not.
type backstop struct {
	wait      time.Duration // how long the guard has after the fence
	heldUntil time.Duration // the latest deadline that the guard was told
}

// told is called when the guard is told how long the lease was held at some time after now.
func (b *backstop) told(now, remaining time.Duration) {
	if remaining > 0 {
		b.heldUntil = now + remaining
	}
}

// left returns how long the guard has, if lock notices the fence at now. That counts from the
// deadline if it has passed: lock may have been stopped since, and the next owner may have begun.
func (b *backstop) left(now time.Duration) time.Duration {
	return max(0, min(now, b.heldUntil)+b.wait-now)
}
