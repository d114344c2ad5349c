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

// Lease is the holder's state of one grant. Set the exported fields before [Core.Grant], and do not
// change or copy it afterwards.
type Lease struct {
	Key   string
	Epoch uint64
	// Handle is the caller's own value for this lease. The core does not use it.
	Handle any

	// phase says whether the lease may be used. It is "active" while it is held, or is fenced and can resume.
	phase Phase
	// upkeep says what extends the lease: its own renewals, the session to which it is attached, or nothing.
	// Invariant: nothing extends a lease that is not active, and an attached one has the current session.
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

	renewals   progress   // of the lease's own renewals, which are numbered from 1
	attachment attachment // its request to join a session, which the store may not have confirmed

	sameKey    *Lease                                 // the next lease of this key in the [leaseSet]
	checkTimer timerheap.Timer[time.Duration, *Lease] // the entry in Core.checks
	dueTimer   timerheap.Timer[time.Duration, *Lease] // the entry in schedule.due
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
	l.ownEnd = c.initialEnd(sent, min(result.Remaining, call.TTL))
	if c.pastDeadline(l) || c.draining {
		return false
	}

	l.floor = result.Record.ForgottenAtEpoch
	c.hold(l, sent)
	return true
}

// initialEnd returns the end of a lease whose request left at sent, and was granted for that long.
//
// Normally that is sent + granted. But suppose that a holder with a TTL of 10 s requests an hour. countable deducts an
// allowance for clock drift from such a long grant. The end is also capped at 10 s from now, so that the lease is
// fenced as soon as any other if renewals fail. The cap counts from now because the request may have waited in the
// key's queue for more than 10 s, and its grant is still usable.
func (c *Core) initialEnd(sent, granted time.Duration) time.Duration {
	return min(sent+c.config.countable(granted), c.now+c.config.TTL)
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
		c.manage(l, firstRenewalBy)
	}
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
