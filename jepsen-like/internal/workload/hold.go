package workload

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/jepsen-like/reporter"
	"github.com/leasenode/leasenode/lease"
)

// HoldSink receives a holder's reports; see [reporter.Reporter]. Times come from [HoldOptions.Now].
type HoldSink interface {
	// Held reports that the holder considers the lease valid during span, which may end in the
	// future.
	Held(g reporter.Grant, span reporter.Span)
	// Released and Fenced end the local view at the given time.
	Released(g reporter.Grant, at time.Duration)
	Fenced(g reporter.Grant, at time.Duration)
	// Wrote reports an accepted or rejected write.
	Wrote(w reporter.Write)
}

// HoldOptions configures [Hold] and [Elect].
type HoldOptions struct {
	Seed  uint64
	Name  string // the lease owner
	Key   string
	TTL   time.Duration
	Store lease.Store
	// Clock is passed to [holder.Config]; nil selects the default.
	Clock lease.Clock
	// Now timestamps the reports. It must advance at the rate of Clock.
	Now      func() time.Duration
	Resource Resource
	Sink     HoldSink
}

const (
	// sampleEvery is how often a holder reports its local view.
	sampleEvery = 20 * time.Millisecond
	// awaitTimeout limits each wait for the key, so that waits are sometimes restarted.
	awaitTimeout = 10 * time.Second
)

// A random number from 0 to 9 decides how the holder gives up a lease:
//
//	0 to 3  It releases the lease.
//	4 to 6  It shuts down, which also releases it.
//	7 to 9  It acts as if it had crashed, and lets the lease expire.
//
// After 0, 3, 6 and 9, it also writes once more, without the lease.
const (
	firstShutdown  = 4
	firstCrash     = 7
	endingCount    = 10
	lateWriteEvery = 3
)

// Hold repeatedly acquires one key, holds it, and releases or abandons it, until ctx is done. It
// returns an error only if the resource or the store is unusable.
func Hold(ctx context.Context, o HoldOptions) error {
	random := rand.New(rand.NewPCG(o.Seed, holdStream))
	for ctx.Err() == nil {
		t := &tenure{
			HoldOptions:    o,
			length:         200*time.Millisecond + time.Duration(random.IntN(2800))*time.Millisecond,
			writeInterval:  20*time.Millisecond + time.Duration(random.IntN(150))*time.Millisecond,
			ending:         random.IntN(endingCount),
			willForget:     random.IntN(3) == 0,
			lateWriteDelay: time.Duration(random.IntN(1500)) * time.Millisecond,
		}
		if err := t.run(ctx); err != nil {
			return err
		}
		if !sleep(ctx, time.Duration(random.IntN(400))*time.Millisecond) {
			break
		}
	}
	return nil
}

// tenure is one cycle of waiting for, holding and giving up a lease.
type tenure struct {
	HoldOptions
	length         time.Duration // how long to hold the lease
	writeInterval  time.Duration // between writes
	ending         int           // how it ends; see the table above firstShutdown
	willForget     bool          // it has yet to call Forget
	renewsManually bool          // it calls Renew after each write
	lateWriteDelay time.Duration // delay before the stale write, if any

	holder        *holder.Holder
	lease         *holder.Lease
	grant         reporter.Grant
	held          bool          // the last sample found the lease valid
	lastSeenValid time.Duration // when the lease was last seen valid
}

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
		mayBeValid := t.sample()
		if !mayBeValid || t.Now() >= until || ctx.Err() != nil {
			return nil
		}

		if t.held && t.Now() >= nextWrite {
			nextWrite = t.Now() + t.writeInterval
			if err := t.writeIfValid(); err != nil {
				return err
			}
			if t.renewsManually {
				_ = t.lease.Renew(ctx) // the next sample shows the result
			}
		}
		if t.held && t.willForget {
			t.willForget = false
			_ = t.lease.Forget(ctx) // the stored history shows the result
		}
		sleep(ctx, sampleEvery)
	}
}

// sample reports for how long the lease is valid, or that it has been fenced. It returns false once the lease
// is permanently lost.
//
// The process can be paused at any point, and must not claim more than the holder did. So it reads the clock
// before and after it asks. If those readings are 10 s and 11 s, and 3 s remain, it reports 11 s to 13 s.
func (t *tenure) sample() bool {
	before := t.Now()
	remaining := t.lease.Remaining()
	after := t.Now()
	if remaining > 0 {
		t.held = true
		t.lastSeenValid = before
		if until := before + remaining; after < until {
			t.Sink.Held(t.grant, reporter.Span{From: after, Until: until})
		}
		return true
	}

	// A lease that has only passed its local deadline resumes if a renewal still succeeds. If fence is nil,
	// that has just happened.
	fence, _ := errors.AsType[*lease.FencedError](t.lease.Check())
	mayResume := fence == nil || fence.Reason == lease.ReasonExpiredLocally
	if t.held {
		t.held = false
		at := before
		if !mayResume { // it may have been fenced at any time since the last sample
			at = t.lastSeenValid
		}
		t.Sink.Fenced(t.grant, at)
	}
	return mayResume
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
	if t.ending >= firstCrash {
		t.Sink.Fenced(t.grant, at)
		return
	}
	t.Sink.Released(t.grant, at)
	releaseCtx, cancel := context.WithTimeout(context.Background(), t.TTL)
	defer cancel()
	if t.ending >= firstShutdown {
		_ = t.holder.Shutdown(releaseCtx)
		return
	}
	_ = t.lease.Release(releaseCtx) // on failure, the lease expires
}

// writeLate sometimes writes after the lease has ended, as a paused process would. The resource
// must reject the write if it has seen a newer token.
func (t *tenure) writeLate(ctx context.Context) error {
	if t.ending%lateWriteEvery != 0 {
		return nil
	}
	if !sleep(ctx, t.lateWriteDelay) {
		return nil
	}
	return t.writeUnchecked()
}
