package core

import (
	"errors"
	"fmt"
	"time"

	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/internal/base/timerheap"
	"github.com/leasenode/leasenode/lease"
)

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
	Evicted   // lost, but it remains at the store until it expires or is released
	Releasing // given up; the store has not confirmed that
	Closed    // left to expire
	Lost
	Released
)

// Active reports whether a lease is held or can resume.
func (p Phase) Active() bool { return p == Held || p == Fenced }

// Ended reports whether there is nothing to release: the store no longer has the lease, or must keep it.
func (p Phase) Ended() bool { return p == Lost || p == Released }

// upkeep says what keeps a lease alive.
type upkeep uint8

const (
	unmanaged upkeep = iota // the user, if anything
	scheduled               // its own renewals; it is in schedule.due
	queued                  // its own renewals; it is in schedule.queue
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
	// calls counts the user's renewals and forgets that are queued or in flight.
	calls int32
	// fence says why the lease is not held. Invariant: it is final once the lease is not active.
	fence *lease.FencedError
	floor uint64 // the forgotten floor: the key's state up to this epoch counts as erased
	// ownEnd is the earliest time at which the lease can expire without its session. It never decreases.
	ownEnd time.Duration
	// keepUntil is the earliest time at which a release may free the key, or 0.
	keepUntil time.Duration
	renewals  progress
	// session is the latest session that a renewal has named, so the store may have attached the lease to it.
	// It is nil if there is none, or after [Lease.confirmRelease].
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
	// Floor is the forgotten floor.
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
	// A grant can be longer than the holder's TTL, but that must not delay fencing. The limit counts from
	// now, because a request with a long TTL may also have waited long for its grant.
	l.ownEnd = min(sent+granted, c.now+c.config.TTL)
	if c.pastDeadline(l) || c.draining {
		return false
	}

	c.active++
	if c.active == 1 {
		c.startRounds(sent)
	}
	l.floor = result.Record.ForgottenAtEpoch
	c.leases.add(l)
	c.check(l)
	if !c.config.Manual {
		c.manage(l, sent+c.config.maxInterval())
	}
	return true
}

// sentAt returns when the successful attempt of a call was sent. The remaining time in its response
// counts from then (CountFromSend, CountRemaining): the store read the cluster clock later, and that
// clock never runs faster than real time.
//
// If the store reports no time or one in the future, the start of the call counts. The holder may then
// stop early, but never late.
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
		return lease.CauseUnreachable
	default:
		return lease.CauseExpired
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
	c.checks.Set(&l.checkTimer, l, c.now+c.config.TTL)
	c.enter(l, phase)
}

// setUpkeep changes what keeps l alive, and cancels its scheduled renewal. If l may be attached, call
// [Lease.freezeEnd] first.
func (c *Core) setUpkeep(l *Lease, u upkeep) {
	l.upkeep = u
	c.schedule.due.Remove(&l.dueTimer)
}

// freezeEnd copies what an attached lease reads from its session. When it leaves the session, it thus
// keeps the time that the session has proved so far (FreezeEnd). It has no effect on other leases.
func (l *Lease) freezeEnd() {
	l.ownEnd = l.end()
	l.renewals.rejection = l.Rejection()
}

// progress tracks the renewals of a lease or a session. They overlap, and end in any order.
type progress struct {
	// started and succeeded are the numbers of the latest renewal and the latest successful one.
	started, succeeded uint64
	// rejection is the error of the latest renewal, if the store rejected it.
	rejection error
}

func (p *progress) start() uint64 {
	p.started++
	return p.started
}

// finish records the outcome of a renewal, and reports whether it is the latest.
func (p *progress) finish(number uint64, err error) bool {
	switch {
	case err == nil:
		p.succeeded = max(p.succeeded, number)
		p.rejection = nil
	case number < p.succeeded: // a later renewal has succeeded, so this failure is out of date
	case retry.Possible(err):
		p.rejection = nil
	default:
		p.rejection = err
	}
	return number == p.started
}

func (p progress) unconfirmed() bool { return p.started > p.succeeded }

// Renewal is a renewal of a lease that is in flight.
type Renewal struct {
	lease   *Lease
	session lease.SessionID // to attach it to, or 0
	number  uint64
	began   time.Duration
	size    int // of its batch
}

// Request returns the request of r. It reads only immutable state, so it is safe for concurrent use.
func (c *Core) Request(r Renewal) lease.RenewRequest {
	return lease.RenewRequest{
		Key:     r.lease.Key,
		Owner:   c.config.Owner,
		Epoch:   r.lease.Epoch,
		TTL:     c.config.TTL,
		Session: r.session,
	}
}

// Renew starts a renewal that the user has requested. Pass its outcome to [Core.Renewed].
func (c *Core) Renew(l *Lease) Renewal { return c.startRenewal(l, 1) }

// startRenewal numbers a renewal, and schedules the next in case this one is slow.
func (c *Core) startRenewal(l *Lease, size int) Renewal {
	c.renewBy(l, c.now+c.config.overlap(size))
	session := c.nameSession(l)
	number := l.renewals.start()
	return Renewal{lease: l, session: session, number: number, began: c.now, size: size}
}

// Renewed handles the outcome of r, and returns its error.
func (c *Core) Renewed(r Renewal, outcome lease.Outcome) error {
	l := r.lease
	result := outcome.Result
	err := outcome.Err
	if err == nil && (result.Record.Epoch != l.Epoch || result.Record.Owner != c.config.Owner) {
		err = fmt.Errorf("response is for another grant: %w", lease.ErrOutcomeUnknown)
	}

	latest := l.renewals.finish(r.number, err)
	if lost, ok := errors.AsType[*lease.LostError](err); ok {
		c.lose(l, lost)
		return err
	}

	next := c.config.retryAt(l.ownEnd, c.now, r.size)
	if err == nil {
		sent := c.sentAt(r.began, result.SentAt)
		l.ownEnd = max(l.ownEnd, c.config.end(sent, result.Remaining))
		// An operator may have raised the floor, or a forget whose response was lost.
		l.floor = max(l.floor, result.Record.ForgottenAtEpoch)
		c.attach(r, result.Record.Session)
		next = sent + c.config.maxInterval()
	}

	// A later renewal, or a detachment, has already scheduled the next one.
	superseded := !latest || r.number <= l.detachedAt
	if !superseded {
		c.renewBy(l, next)
	}
	if l.phase.Active() {
		c.check(l)
	}
	c.touch(l)
	return err
}

// lose handles the store's statement that l cannot be used.
func (c *Core) lose(l *Lease, lost *lease.LostError) {
	switch {
	case lost.Record.Epoch != l.Epoch:
		c.finish(l, Lost, lease.CauseSuperseded)
	case !lost.Record.Evicted:
		c.finish(l, Lost, lease.CauseExpired)
	case lost.Remaining == 0:
		c.finish(l, Lost, lease.CauseEvicted)
	default:
		c.finish(l, Evicted, lease.CauseEvicted)
		return
	}
	c.ended(l)
}

// ended records that the store no longer has l, which is not active.
func (c *Core) ended(l *Lease) {
	switch l.phase {
	case Evicted:
		c.enter(l, Lost)
	case Releasing, Closed:
		c.enter(l, Released)
	}
}

// BeginCall registers a renewal or forget that the user queues, or returns the fence that forbids it.
func (c *Core) BeginCall(l *Lease, op lease.Op) error {
	if !l.phase.Active() || (op == lease.OpForget && l.phase != Held) {
		return l.fence
	}
	l.calls++
	return nil
}

// CheckCall returns the fence that forbids sending a queued call, or nil. A later release does not.
func (c *Core) CheckCall(l *Lease, op lease.Op) error {
	if l.phase.Ended() || (op == lease.OpForget && c.pastDeadline(l)) {
		return l.fence
	}
	return nil
}

// EndCall ends a call that [Core.BeginCall] has registered.
func (c *Core) EndCall(l *Lease) { l.calls-- }

// Forgotten handles the outcome of a forget.
func (c *Core) Forgotten(l *Lease, outcome lease.Outcome) {
	lost, isLost := errors.AsType[*lease.LostError](outcome.Err)
	switch {
	case outcome.Err == nil:
		l.floor = max(l.floor, outcome.Result.Record.ForgottenAtEpoch)
		c.touch(l)
		// The store detaches a lease at a forget, so the lease may have missed the latest round. Its next
		// renewal counts from the last one that extended it.
		lastRenewed := l.end() - c.config.TTL
		c.detach(l, lastRenewed+c.config.maxInterval())
	case isLost:
		c.lose(l, lost)
	case errors.Is(outcome.Err, lease.ErrOutcomeUnknown):
		c.detach(l, c.now) // the renewal's result reveals the floor
	}
}

// KeepFor delays any release of l until d has passed, plus 1% for clock drift.
func (c *Core) KeepFor(l *Lease, d time.Duration) { l.keepUntil = c.now + d + d/100 }

// GiveUp ends l locally, which must precede its release (StopBeforeRelease). It returns how long to
// try to release it.
func (c *Core) GiveUp(l *Lease) time.Duration {
	if l.phase.Active() {
		c.carryRelease(l)
		c.finish(l, Releasing, lease.CauseReleased)
	}
	return c.config.release(l.ownEnd, c.now)
}

// Release returns the request that releases l, which is not active.
func (c *Core) Release(l *Lease) lease.ReleaseRequest {
	req := lease.ReleaseRequest{Key: l.Key, Owner: c.config.Owner, Epoch: l.Epoch}
	if l.keepUntil != 0 {
		req.Keep = min(max(l.keepUntil-c.now, 0), lease.MaxTTL)
	}
	return req
}

// Released handles the outcome of a release. It returns nil if there is nothing left to release.
func (c *Core) Released(l *Lease, err error) error {
	if _, lost := errors.AsType[*lease.LostError](err); err != nil && !lost {
		return err
	}
	c.ended(l)
	return nil
}

// ExpiresWithin returns how long the store may keep l if it is not released. An unconfirmed renewal
// may have extended it by a full TTL.
func (c *Core) ExpiresWithin(l *Lease) time.Duration {
	end := l.ownEnd
	unconfirmed := l.renewals.unconfirmed() || l.calls > 0
	if s := l.session; s != nil {
		end = max(end, s.end)
		if s.renewals.unconfirmed() || s.deferred != nil {
			unconfirmed = true
		}
	}
	if unconfirmed {
		return c.config.TTL
	}
	return max(0, end-c.now)
}
