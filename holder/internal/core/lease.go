package core

import (
	"time"

	"github.com/leasenode/leasenode/internal/base/timerheap"
	"github.com/leasenode/leasenode/lease"
)

// This file decides until when a lease is held. With a TTL of 10 s and a margin of 2 s:
//
//	0 s         0.1 s                     8 s          10 s
//	|-----------|---------- held ---------|-- fenced --|
//	request     response                  deadline     end
//
// The "end" is the earliest time at which the store can let the lease expire. It counts from the request,
// because the holder cannot know how long the response took. At the "deadline", the lease is fenced: its work
// must stop. Each renewal moves both.
//
// Names in parentheses, such as CountFromSend, are rules of the models in docs/spec.

// Phase is a stage in the life of a lease:
//
//	Unacquired → Held ⇄ Fenced
//	Held or Fenced → [Evicted →] Lost
//	Held or Fenced → Releasing or Closed → Released
type Phase uint8

// The phases.
const (
	Unacquired Phase = iota
	Held
	Fenced    // past its deadline; a renewal can resume it
	Evicted   // revoked by an operator, but it remains at the store until it expires or is released
	Releasing // given up; the store has not confirmed that
	Closed    // left to expire, because the holder was closed
	Lost      // ended by the store
	Released  // given up, and the store has confirmed that
)

// Active reports whether a lease is held or can resume.
func (p Phase) Active() bool { return p == Held || p == Fenced }

// Ended reports whether p is a final phase, in which there is nothing left to release.
func (p Phase) Ended() bool { return p == Lost || p == Released }

// upkeep says what keeps a lease alive. It is separate from the phase, because fenced leases are renewed too.
type upkeep uint8

const (
	unmanaged upkeep = iota // nothing automatic: renewals are manual, or the lease is not active
	scheduled               // its own renewals; the next waits for its time, in schedule.due
	queued                  // its own renewals; the next waits to be sent, in schedule.queue
	attached                // the session
)

// Lease is the holder's state of one grant. Set the exported fields before [Core.Grant], and do not
// change or copy it afterwards.
type Lease struct {
	Key   string
	Epoch uint64
	// Handle is the shell's value for this lease. The core does not use it.
	Handle any

	phase Phase
	// Invariant: a lease that is not active is unmanaged, and an attached one has the current session.
	upkeep upkeep
	// calls counts the user's calls on this lease that are queued or in flight; see [Core.BeginCall].
	calls int32
	// fence says why the lease is not held. Invariant: it is final once the lease is not active.
	fence *lease.FencedError
	floor uint64 // the forgotten floor: the key's state up to this epoch counts as erased

	// ownEnd is the earliest time at which the lease can expire without its session. It never decreases.
	ownEnd time.Duration
	// keepUntil is the earliest time at which a release may free the key, or 0; see [Core.KeepFor].
	keepUntil time.Duration

	renewals progress // of the lease's own renewals, which are numbered from 1
	// session is the session to which a renewal has most recently asked to attach the lease. The store may have
	// done so even if no response has arrived. It is nil before such a renewal, and after
	// [Lease.confirmRelease].
	session *session
	// detachedAt is the number of the latest renewal that had started when the lease was last detached.
	// Only a later renewal can prove that it is attached again.
	detachedAt uint64

	sameKey    *Lease                                 // the next lease of this key in the [leaseSet]
	checkTimer timerheap.Timer[time.Duration, *Lease] // the entry in Core.checks
	dueTimer   timerheap.Timer[time.Duration, *Lease] // the entry in schedule.due
}

// Rejection returns the error with which the store rejects the renewals that l depends on, or nil.
func (l *Lease) Rejection() error { return l.progress().rejection }

// progress returns the renewals on which l depends: its session's if it is attached, and otherwise its own.
func (l *Lease) progress() progress {
	if l.upkeep == attached {
		return l.session.renewals
	}
	return l.renewals
}

// end returns the earliest time at which the lease can expire. It never decreases.
func (l *Lease) end() time.Duration {
	if l.upkeep == attached {
		return max(l.ownEnd, l.session.end)
	}
	return l.ownEnd
}

// View is what the user needs to know of a lease between two updates.
type View struct {
	Phase Phase
	// Fence says why the lease is not held. If it is nil, the lease is held until Deadline or, if it is
	// Attached, until [Core.SessionDeadline] if that is later.
	Fence    *lease.FencedError
	Deadline time.Duration
	Attached bool
	// Floor is the forgotten floor: the key's state up to this epoch counts as erased.
	Floor uint64
}

// View returns the current view of l.
func (c *Core) View(l *Lease) View {
	return View{
		Phase:    l.phase,
		Fence:    l.fence,
		Deadline: c.config.deadline(l.ownEnd),
		Attached: l.upkeep == attached,
		Floor:    l.floor,
	}
}

// Remaining returns the time until the deadline of l, or 0 and why it is not held.
func (c *Core) Remaining(l *Lease) (time.Duration, *lease.FencedError) {
	if l.fence != nil {
		return 0, l.fence
	}
	return c.config.deadline(l.end()) - c.now, nil
}

// pastDeadline reports whether the time that the store has promised for l, less the margin, is over.
func (c *Core) pastDeadline(l *Lease) bool { return c.now >= c.config.deadline(l.end()) }

// Acquire describes the call that has returned a grant.
type Acquire struct {
	Began time.Duration
	TTL   time.Duration // as requested
}

// Grant starts to hold l. If it returns false, the grant has arrived after its deadline or after
// [Core.Drain], and the caller must release it.
func (c *Core) Grant(l *Lease, call Acquire, result lease.Result) bool {
	sent := c.sentAt(call.Began, result.SentAt)
	granted := c.config.countable(min(result.Remaining, call.TTL))
	// An acquire can request more than the holder's TTL, but the lease must still be fenced within one TTL if
	// renewals fail. That limit counts from now, not from sent: a request for an hour may have waited in the
	// key's queue for longer than the holder's TTL, and its grant is still usable.
	l.ownEnd = min(sent+granted, c.now+c.config.TTL)
	if c.pastDeadline(l) || c.draining {
		return false
	}

	c.active++
	if c.active == 1 { // the periodic renewals stop while there are no leases
		c.startRounds(sent)
	}
	l.floor = result.Record.ForgottenAtEpoch
	c.leases.add(l)
	c.check(l) // enters Held
	if !c.config.Manual {
		firstRenewalBy := sent + c.config.maxInterval()
		c.manage(l, firstRenewalBy)
	}
	return true
}

// sentAt returns when the successful attempt of a call was sent. The remaining time in its response
// counts from then (CountFromSend, CountRemaining): the store read the cluster clock later, and that
// clock never runs faster than real time.
//
// reported is the send time according to the store's client, or 0 if it reports none. If it is 0 or in the
// future, sentAt returns began, the start of the whole call. The holder may then stop early, but never late.
func (c *Core) sentAt(began, reported time.Duration) time.Duration {
	if reported != 0 && reported <= c.now {
		return reported
	}
	return began
}

// check makes l held or fenced, as its deadline requires, and schedules the next check. l is new or active.
func (c *Core) check(l *Lease) {
	past := c.pastDeadline(l)
	switch {
	case past && l.phase == Held:
		l.fence = &lease.FencedError{
			Reason:    lease.ReasonExpiredLocally,
			Cause:     l.fenceCause(),
			Key:       l.Key,
			Epoch:     l.Epoch,
			Rejection: l.Rejection(),
		}
		c.enter(l, Fenced)
	case !past && l.phase != Held:
		l.fence = nil
		c.enter(l, Held)
	}

	// checkSession watches the deadline of a lease that ends with its session.
	endsWithSession := l.upkeep == attached && l.ownEnd <= l.session.end
	if l.phase == Held && !endsWithSession {
		c.checks.Set(&l.checkTimer, l, c.config.deadline(l.ownEnd))
	} else {
		c.checks.Remove(&l.checkTimer)
	}
}

// fenceCause says why l has reached its deadline.
func (l *Lease) fenceCause() lease.FenceCause {
	switch {
	case l.Rejection() != nil:
		return lease.CauseRejected
	case l.progress().unconfirmed() || l.upkeep == queued || l.calls > 0:
		return lease.CauseUnreachable // a request has failed, is in flight, or waits to be sent
	default:
		return lease.CauseExpired // nobody has tried to renew it
	}
}

// enter is the only function that changes a phase.
func (c *Core) enter(l *Lease, phase Phase) {
	from := l.phase
	l.phase = phase
	c.config.Emit(Update{Lease: l, From: from, View: c.View(l)})
	if phase.Ended() {
		c.remove(l)
	}
}

// finish fences l permanently and stops its renewals, if it is active.
func (c *Core) finish(l *Lease, phase Phase, cause lease.FenceCause) {
	if !l.phase.Active() {
		return
	}
	l.fence = &lease.FencedError{Reason: lease.ReasonLost, Cause: cause, Key: l.Key, Epoch: l.Epoch}
	switch phase {
	case Releasing:
		l.fence.Reason = lease.ReasonReleased
	case Closed:
		l.fence.Reason = lease.ReasonClosed
	}
	c.active--
	l.freezeEnd()
	c.setUpkeep(l, unmanaged)

	// The lease may still need a release, so the core tracks it for one more TTL; see [Core.Advance].
	c.checks.Set(&l.checkTimer, l, c.now+c.config.TTL)
	c.enter(l, phase)
}

// setUpkeep changes what keeps l alive, and cancels its scheduled renewal. If l may be attached, call
// [Lease.freezeEnd] first.
func (c *Core) setUpkeep(l *Lease, u upkeep) {
	l.upkeep = u
	c.schedule.due.Remove(&l.dueTimer)
}

// freezeEnd prepares an attached lease to leave its session. It copies the session's end and rejection into the
// lease, so that the lease keeps the time that the session's renewals have given it so far (FreezeEnd). It has
// no effect on a lease that is not attached.
func (l *Lease) freezeEnd() {
	l.ownEnd = l.end()
	l.renewals.rejection = l.Rejection()
}
