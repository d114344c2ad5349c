package core

import (
	"errors"
	"fmt"
	"time"

	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/lease"
)

// This file handles the renewals of a single lease, as opposed to those of its session. They are needed until the lease
// is attached to the session, which each of them asks the cluster ("the store") to do.
//
// A slow renewal is not canceled when the next one starts, so responses can arrive in any order. Each renewal therefore
// has a number, by which an outdated response is recognized.

// progress tracks the renewals of a lease or a session. They overlap, and end in any order.
type progress struct {
	// started and succeeded are the numbers of the latest renewal and the latest successful one.
	started, succeeded uint64
	failed             uint64 // the number of the latest renewal that has failed
	// rejection is the error of the latest renewal, if the store rejected it for a reason that a retry does not
	// fix, such as a missing permission.
	rejection error
}

// start returns the number of a new renewal.
func (p *progress) start() uint64 {
	p.started++
	return p.started
}

// record notes the outcome of a renewal.
func (p *progress) record(number uint64, err error) {
	if err != nil {
		p.failed = max(p.failed, number)
	}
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
}

func (p progress) isLatest(number uint64) bool { return number == p.started }

// unconfirmed reports whether the latest renewal is still in flight, or has failed.
func (p progress) unconfirmed() bool { return p.started > p.succeeded }

// purposeBetweenRounds returns the purpose of a further renewal that is not part of a round.
func (p progress) purposeBetweenRounds() retry.Purpose {
	switch p.started {
	case p.succeeded:
		return retry.First
	case p.failed:
		return retry.Recovery
	default: // it overlaps a slow one
		return retry.Optional
	}
}

// Renewal is a renewal of a lease that is in flight.
type Renewal struct {
	lease     *Lease
	session   lease.SessionID // to attach it to, or 0
	number    uint64          // from [progress.start]
	began     time.Duration
	batchSize int // how many renewals share its request
	purpose   retry.Purpose
}

// PurposeOf returns the purpose of a batch, which is that of its most necessary renewal.
func PurposeOf(batch []Renewal) retry.Purpose {
	purpose := retry.Optional
	for _, r := range batch {
		purpose = min(purpose, r.purpose)
	}
	return purpose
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
	c.scheduleRenewalBy(l, c.now+c.config.overlap(batchSize))
	session := c.requestAttachment(l) // 0 if there is no session that l can join
	number := l.renewals.start()
	return Renewal{lease: l, session: session, number: number, began: c.now, batchSize: batchSize, purpose: l.purpose}
}

// Renewed handles the outcome of r, and returns its error.
func (c *Core) Renewed(r Renewal, outcome lease.Outcome) error {
	l := r.lease
	result := outcome.Result
	err := outcome.Err
	if errors.Is(err, retry.ErrSkipped) { // startRenewal has scheduled the next one
		return err
	}
	if err == nil && (result.Record.Epoch != l.Epoch || result.Record.Owner != c.config.Owner) {
		err = fmt.Errorf("response is for another grant: %w", lease.ErrOutcomeUnknown)
	}

	l.renewals.record(r.number, err)
	lost, isLost := errors.AsType[*lease.LostError](err)
	switch {
	case err == nil:
		c.renewalSucceeded(r, result)
	case isLost:
		c.lose(l, lost)
		return err
	default: // any other failure is retried
		c.scheduleNextRenewal(r, c.config.retryAt(l.ownEnd, c.now, r.batchSize))
	}
	if l.phase.Active() {
		c.fenceOrResume(l) // l is held or fenced; a fenced lease resumes if it has been extended
	}
	c.publish(l)
	return err
}

// renewalSucceeded moves the lease's ownEnd, the earliest time at which it can expire without its session. That time
// never moves back, because responses can arrive out of order.
func (c *Core) renewalSucceeded(r Renewal, result lease.Result) {
	l := r.lease
	sent := c.sentAt(r.began, result.SentAt) // the remaining time counts from when the request was sent
	l.ownEnd = max(l.ownEnd, c.config.end(sent, result.Remaining))
	// Update forgottenAt in case the response to a forget was lost.
	l.forgottenAt = max(l.forgottenAt, result.Record.ForgottenAtEpoch)
	c.attach(r, result.Record.Session) // notes whether the store has attached l to the session
	c.scheduleNextRenewal(r, sent+c.config.maxInterval())
}

// scheduleNextRenewal schedules the renewal that follows r. It does nothing if, while r was in flight, a later renewal
// has started or the lease has left its session. Both events have scheduled the next renewal themselves.
func (c *Core) scheduleNextRenewal(r Renewal, due time.Duration) {
	if r.lease.renewals.isLatest(r.number) && !r.predatesDetachment() {
		c.scheduleRenewalBy(r.lease, due)
	}
}

// lose handles the store's response that l can no longer be renewed.
func (c *Core) lose(l *Lease, lost *lease.LostError) {
	cause := causeOfLoss(l, lost.Record)
	// An evicted lease blocks its key until it expires, so it is still worth releasing.
	worthReleasing := cause == lease.CauseEvicted && lost.Remaining != 0

	if !l.phase.Active() { // the holder has already stopped using l for good
		if !worthReleasing {
			c.enterFinalPhase(l)
		}
		return
	}
	if worthReleasing {
		c.deactivate(l, Evicted, cause)
	} else {
		c.deactivate(l, Lost, cause)
	}
}

// causeOfLoss reads from the current record of its key what has become of l.
func causeOfLoss(l *Lease, current lease.Record) lease.FenceCause {
	switch {
	case current.Epoch != l.Epoch:
		return lease.CauseSuperseded
	case current.Evicted:
		return lease.CauseEvicted
	default:
		return lease.CauseExpired
	}
}

// enterFinalPhase records that the store no longer has l, so there is nothing left to release. The final phase is
// [Lost] if the lease was taken from the holder, and [Released] if the holder had given it up.
func (c *Core) enterFinalPhase(l *Lease) {
	switch l.phase {
	case Evicted:
		c.enter(l, Lost)
	case Releasing, Closed:
		c.enter(l, Released)
	}
}
