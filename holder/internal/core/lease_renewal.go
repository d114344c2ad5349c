package core

import (
	"errors"
	"fmt"
	"time"

	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/lease"
)

// This file handles a lease's own renewals, as opposed to those of its session. A slow renewal is not canceled
// when the next one starts, so each has a number, by which an outdated response is recognized.

// progress tracks the renewals of a lease or a session. They overlap, and end in any order.
type progress struct {
	// started and succeeded are the numbers of the latest renewal and the latest successful one.
	started, succeeded uint64
	// rejection is the error of the latest renewal, if the store rejected it for a reason that a retry does not
	// fix, such as a missing permission.
	rejection error
}

// start returns the number of a new renewal.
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
	case retry.Possible(err): // a transient failure is not a rejection
		p.rejection = nil
	default:
		p.rejection = err
	}
	return number == p.started
}

// unconfirmed reports whether the latest renewal is still in flight, or has failed.
func (p progress) unconfirmed() bool { return p.started > p.succeeded }

// Renewal is a renewal of a lease that is in flight.
type Renewal struct {
	lease     *Lease
	session   lease.SessionID // to attach it to, or 0
	number    uint64          // from [progress.start]
	began     time.Duration
	batchSize int // how many renewals share its request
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

// startRenewal returns a new renewal of l, which also asks the store to attach l to the session, if there is
// one.
func (c *Core) startRenewal(l *Lease, batchSize int) Renewal {
	// Schedule the next renewal now, in case this one gets no response. [Core.Renewed] reschedules it.
	c.renewBy(l, c.now+c.config.overlap(batchSize))
	session := c.nameSession(l) // 0 if there is no session that l can join
	number := l.renewals.start()
	return Renewal{lease: l, session: session, number: number, began: c.now, batchSize: batchSize}
}

// Renewed handles the outcome of r, and returns its error.
func (c *Core) Renewed(r Renewal, outcome lease.Outcome) error {
	l := r.lease
	result := outcome.Result
	err := outcome.Err
	if err == nil && (result.Record.Epoch != l.Epoch || result.Record.Owner != c.config.Owner) {
		err = fmt.Errorf("response is for another grant: %w", lease.ErrOutcomeUnknown)
	}

	isLatest := l.renewals.finish(r.number, err)
	if lost, ok := errors.AsType[*lease.LostError](err); ok {
		c.lose(l, lost)
		return err
	}

	// After a failure, the next renewal is a retry. A success moves l.ownEnd, the time at which the lease expires
	// unless a session extends it. It never moves it backward, because responses can arrive out of order.
	nextRenewalAt := c.config.retryAt(l.ownEnd, c.now, r.batchSize)
	if err == nil {
		sent := c.sentAt(r.began, result.SentAt)
		l.ownEnd = max(l.ownEnd, c.config.end(sent, result.Remaining))
		// The application's data from epochs up to l.floor counts as erased. The store can have a higher floor than the
		// holder knows, for example if the response to a Forget() was lost.
		l.floor = max(l.floor, result.Record.ForgottenAtEpoch)
		c.attach(r, result.Record.Session) // if l has joined the session, it needs no more renewals of its own
		nextRenewalAt = sent + c.config.maxInterval()
	}

	// If another renewal has started since r, or l was detached from the session since r started, that event
	// has already scheduled the next renewal.
	superseded := !isLatest || r.number <= l.detachedAt
	if !superseded {
		c.renewBy(l, nextRenewalAt)
	}
	if l.phase.Active() {
		c.check(l) // resumes l if it was fenced and has been extended
	}
	c.touch(l) // publishes the new deadline
	return err
}

// lose fences l permanently, with [Core.finish], after the store has rejected its renewal as lost. The key's record in
// that response shows why: the key has another epoch, the lease has expired, or an operator has evicted it.
func (c *Core) lose(l *Lease, lost *lease.LostError) {
	switch {
	case lost.Record.Epoch != l.Epoch:
		c.finish(l, Lost, lease.CauseSuperseded)
	case !lost.Record.Evicted:
		c.finish(l, Lost, lease.CauseExpired)
	case lost.Remaining == 0: // evicted, and no time is left
		c.finish(l, Lost, lease.CauseEvicted)
	default:
		// The evicted lease still blocks its key at the store, so it is worth releasing.
		c.finish(l, Evicted, lease.CauseEvicted)
		return
	}
	c.ended(l)
}

// ended records that the store no longer has l, so there is nothing left to release. The final phase is [Lost] if the
// lease was taken from the holder, and [Released] if the holder had given it up.
func (c *Core) ended(l *Lease) {
	switch l.phase {
	case Evicted:
		c.enter(l, Lost)
	case Releasing, Closed:
		c.enter(l, Released)
	}
}
