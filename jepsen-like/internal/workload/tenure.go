package workload

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/jepsen-like/reporter"
	"github.com/leasenode/leasenode/lease"
)

const (
	// sampleEvery is how often a holder reports its local view.
	sampleEvery = 20 * time.Millisecond
	// awaitTimeout limits each wait for the key, so that waits are sometimes restarted.
	awaitTimeout = 10 * time.Second
)

// tenure is one cycle of waiting for, holding and giving up a lease.
//
// Meanwhile it writes to t.Resource, which stands for a database that checks epochs ("tokens"). It tells t.Sink about
// each write, and when it believed that it held the lease, so that the checkers can look for two owners at once.
type tenure struct {
	HoldOptions
	length         time.Duration // how long to hold the lease
	writeInterval  time.Duration // between writes
	ending         ending
	willForget     bool          // it has yet to call Forget
	renewsManually bool          // it calls Renew after each write
	lateWriteDelay time.Duration // delay before the stale write, if any

	holder        *holder.Holder
	lease         *holder.Lease
	grant         reporter.Grant
	held          bool          // the last sample found the lease valid
	lastSeenValid time.Duration // when the lease was last seen valid
}

// ending is how a tenure ends.
type ending struct {
	by         departure
	writesLate bool // the holder then writes once more, without the lease
}

type departure int

const (
	byRelease  departure = iota
	byShutdown           // of the holder, which also releases the lease
	byCrash              // the lease is left to expire
)

// run performs the cycle with a new holder.
func (t *tenure) run(ctx context.Context) error {
	h, err := holder.New(t.Store, holder.Config{Owner: t.Name, TTL: t.TTL, Clock: t.Clock})
	if err != nil {
		return err
	}
	defer h.Close()
	awaitCtx, cancel := context.WithTimeout(ctx, awaitTimeout)
	defer cancel()

	l, err := h.Await(awaitCtx, t.Key)
	if invalid, ok := errors.AsType[*lease.InvalidError](err); ok {
		return invalid
	}
	if err != nil {
		return nil // timed out, or the cluster is unavailable
	}

	t.holder = h
	t.lease = l
	t.grant = reporter.Grant{Key: t.Key, Epoch: l.Epoch()}
	if err := t.work(ctx); err != nil {
		return err
	}
	t.leave()
	return t.writeLate(ctx)
}

// work samples and writes for t.length, or until the lease is lost.
func (t *tenure) work(ctx context.Context) error {
	until := t.Now() + t.length
	nextWrite := t.Now()
	for {
		view := t.sample()
		if view == leaseLost || t.Now() >= until || ctx.Err() != nil {
			return nil
		}

		if view == leaseValid && t.Now() >= nextWrite {
			nextWrite = t.Now() + t.writeInterval
			if err := t.writeIfValid(); err != nil {
				return err
			}
			if t.renewsManually {
				_ = t.lease.Renew(ctx) // the next sample shows the result
			}
		}
		if view == leaseValid && t.willForget {
			t.willForget = false
			_ = t.lease.Forget(ctx) // the stored history shows the result
		}
		wakeup.Sleep(ctx, sampleEvery)
	}
}

// leaseView is what a holder knows of its lease.
type leaseView int

const (
	leaseValid     leaseView = iota
	leaseSuspended           // past its local deadline, but it resumes if a renewal still succeeds
	leaseLost                // permanently
)

// sample reports for how long the lease is valid, or that it has been fenced.
//
// The process can be paused at any point, and must not claim more than the holder did. So it reads the clock
// before and after it asks. If those readings are 10 s and 11 s, and 3 s remain, it reports 11 s to 13 s.
func (t *tenure) sample() leaseView {
	before := t.Now()
	remaining := t.lease.Remaining()
	after := t.Now()
	if remaining > 0 {
		t.held = true
		t.lastSeenValid = before
		if until := before + remaining; after < until {
			t.Sink.Held(t.grant, reporter.Span{From: after, Until: until})
		}
		return leaseValid
	}

	view := suspendedOrLost(t.lease)
	if t.held {
		t.held = false
		at := before
		if view == leaseLost { // it may have been fenced at any time since the last sample
			at = t.lastSeenValid
		}
		t.Sink.Fenced(t.grant, at)
	}
	return view
}

// suspendedOrLost classifies a lease that was just seen with no time remaining.
func suspendedOrLost(l *holder.Lease) leaseView {
	fence, isFenced := errors.AsType[*lease.FencedError](l.Check())
	if isFenced && fence.Reason != lease.ReasonExpiredLocally {
		return leaseLost
	}
	return leaseSuspended // or it has already resumed, which the next sample shows
}

// writeIfValid writes to the resource if the lease is valid.
func (t *tenure) writeIfValid() error {
	if t.lease.Check() != nil {
		return nil
	}
	return t.writeUnchecked()
}

// writeUnchecked writes to the resource without checking the lease, and reports the result.
func (t *tenure) writeUnchecked() error {
	w, err := t.Resource.Write(reporter.Write{Holder: t.Name, Key: t.grant.Key, Token: t.grant.Epoch})
	if errors.Is(err, reporter.ErrBusy) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("write to the resource of %q: %w", t.grant.Key, err)
	}
	t.Sink.Wrote(w)
	return nil
}

// leave ends the tenure with a release, a shutdown, or a simulated crash.
func (t *tenure) leave() {
	at := t.Now()
	if t.ending.by == byCrash {
		t.Sink.Fenced(t.grant, at)
		return
	}
	t.Sink.Released(t.grant, at)
	releaseCtx, cancel := context.WithTimeout(context.Background(), t.TTL)
	defer cancel()
	if t.ending.by == byShutdown {
		_ = t.holder.Shutdown(releaseCtx)
		return
	}
	_ = t.lease.Release(releaseCtx) // on failure, the lease expires
}

// writeLate sometimes writes after the lease has ended, as a paused process would. The resource
// must reject the write if it has seen a newer token.
func (t *tenure) writeLate(ctx context.Context) error {
	if !t.ending.writesLate {
		return nil
	}
	if !wakeup.Sleep(ctx, t.lateWriteDelay) {
		return nil
	}
	return t.writeUnchecked()
}
