package core

import (
	"time"

	"github.com/leasenode/leasenode/holder/internal/retry"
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
// The "store" is the cluster, as the holder sees it. A fenced lease can resume if a renewal still succeeds.

// Lease is the holder's state of one grant. Set the exported fields before [Core.Grant], and do not
// change or copy it afterwards.
type Lease struct {
	Key   string
	Epoch uint64
	// Handle is the caller's own value for this lease. The core does not use it.
	Handle any

	// phase says whether the lease may be used. The lease is "active" while it is held, or is fenced and can resume.
	phase Phase
	// upkeep says what extends the lease: its own renewals, the session to which it is attached, or nothing.
	// Invariants: nothing extends a lease that is not active, and a lease is attached only to the current session.
	upkeep upkeep
	// purpose is that of the lease's queued renewal.
	purpose retry.Purpose
	// unsupervised means that work may be running under the lease, and that the holder would not see it end.
	unsupervised bool
	// calls counts the user's calls on this lease that are queued or in flight; see [Core.BeginCall].
	calls int32
	// fence says why the lease is not held, or is nil. Invariant: it is final once the lease is not active.
	fence       *lease.FencedError
	forgottenAt uint64 // see [View.Floor]

	// ownEnd is the end of the lease, not counting the time that its current session adds. It never decreases.
	ownEnd time.Duration
	// keepUntil is the earliest time at which a release may free the key, or 0; see [Core.KeepFor].
	keepUntil time.Duration

	renewals   progress   // how the lease's own renewals have fared
	attachment attachment // the lease's request to join a session, which the store may not have confirmed

	sameKey    *Lease                                 // the next lease of this key in the [leaseSet]
	checkTimer timerheap.Timer[time.Duration, *Lease] // when to check the deadline; an entry in Core.checks
	dueTimer   timerheap.Timer[time.Duration, *Lease] // when to send a renewal; an entry in schedule.due
}

// View is a copy of the state of a lease, from which the caller can tell whether it is held without asking the core.
type View struct {
	Phase Phase
	// Fence says why the lease is not held. If it is nil, the lease is held until Deadline or, if it is
	// Attached, until [Core.SessionDeadline] if that is later.
	Fence    *lease.FencedError
	Deadline time.Duration
	Attached bool
	// Floor is the key's ForgottenAtEpoch: an owner has declared the key's data up to this epoch erased.
	Floor uint64
}

// View returns the current view of l.
func (c *Core) View(l *Lease) View {
	return View{
		Phase:    l.phase,
		Fence:    l.fence,
		Deadline: c.config.deadline(l.ownEnd),
		Attached: l.upkeep == attached,
		Floor:    l.forgottenAt,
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
	Began time.Duration // when the call started, before its first attempt
	TTL   time.Duration // as requested
	// Unsupervised means that the holder will not see the work under the lease end, unless [Core.WorkDone] tells it.
	Unsupervised bool
}

// Grant starts to hold l. If it returns false, the grant has arrived after its deadline or after
// [Core.Drain], and the caller must release it.
func (c *Core) Grant(l *Lease, call Acquire, result lease.Result) bool {
	sent := c.sentAt(call.Began, result.SentAt)
	l.ownEnd = c.initialEnd(sent, min(result.Remaining, call.TTL))
	if c.pastDeadline(l) || c.draining {
		return false
	}

	l.forgottenAt = result.Record.ForgottenAtEpoch
	l.unsupervised = call.Unsupervised
	c.hold(l, sent)
	return true
}

// initialEnd returns the end of a new lease. Normally that is sent + granted: the time of the request, plus the
// duration that the store has granted.
//
// The two limits matter only if a caller has requested more than the holder's TTL, say an hour instead of 10 s.
func (c *Core) initialEnd(sent, granted time.Duration) time.Duration {
	// The margin covers the clock drift of only one TTL, so a longer grant needs an allowance of its own.
	grantedLessDrift := c.config.countable(granted)
	// If renewals fail, the lease must be fenced as early as any other. Count from now, because the request may have
	// waited in the key's queue for longer than a TTL, and its grant is still usable.
	latest := c.now + c.config.TTL
	return min(sent+grantedLessDrift, latest)
}

// hold adds the new lease l to those that are held, and schedules its first renewal.
func (c *Core) hold(l *Lease, sent time.Duration) {
	c.active++
	if c.active == 1 { // the periodic renewals stop while there are no leases
		c.startRounds(sent)
	}
	c.leases.add(l)
	c.enter(l, Held)
	c.watchDeadline(l)
	if !c.config.Manual {
		firstRenewalBy := sent + c.config.maxInterval()
		c.renewAutomatically(l, firstRenewalBy)
	}
}

// sentAt returns when the successful attempt of a call was sent. It is safe to count the remaining time in the response
// from then, because the store read the cluster clock later, and that clock never runs faster than real time. These are
// the rules CountFromSend and CountRemaining of the models in docs/spec.
//
// reported is the send time according to the store's client, or 0 if it reports none. If it is 0 or in the
// future, sentAt returns began, the start of the whole call. The holder may then stop early, but never late.
func (c *Core) sentAt(began, reported time.Duration) time.Duration {
	if reported != 0 && reported <= c.now {
		return reported
	}
	return began
}
