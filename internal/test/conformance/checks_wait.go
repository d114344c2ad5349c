package conformance

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// Each check below is listed with the rule that it verifies. The package comment explains how to read one.
//
// Most checks here begin with t.needsTimelyPolls. A remote client waits with a series of requests, and is passed over
// if one is late. That call allows a failed check of such a store to be repeated.

func waitChecks() []Check {
	return []Check{
		{"a release grants the key to waiters in FIFO order", waitsInOrder},
		{"a non-waiting acquire does not overtake waiters", plainDoesNotOvertake},
		{"an expiry grants the key to the first waiter", handedOverAtTheEnd},
		{"a waiter gets the key when the delay of a release has passed", handedOverAfterTheDelay},
		{"a canceled waiter is not granted the key", leavesTheQueue},
		{"a timed-out wait reports its queue position", waitIsOver},
		{"a retried wait keeps its queue position", keepsQueuePosition},
		{"a targeted release bypasses the queue, but only for a waiter", handsOverTo},
		{"a grant after a wait is timed on the caller's clock", countsOnTheCallersClock},
		{"wait durations are validated", waitLimits},
	}
}

// longWait is longer than any check takes.
const longWait = 5 * time.Minute

// pendingAcquire is a waiting acquire. It is canceled at the end of the run.
type pendingAcquire struct {
	who          claimant
	leave        context.CancelFunc   // cancels the acquire
	queueUpdates chan lease.HeldError // dropped if the channel is full
	ended        chan struct{}        // closed when Acquire has returned
	result       lease.Result         // set before ended is closed
	err          error
}

// startWait starts a waiting acquire, and returns once it is queued or complete.
func (c claimant) startWait(wait time.Duration) *pendingAcquire {
	w := &pendingAcquire{
		who:          c,
		leave:        func() {},
		queueUpdates: make(chan lease.HeldError, 1),
		ended:        make(chan struct{}),
	}
	if c.t.err != nil || c.t.ctx.Err() != nil {
		w.err = errStopped
		close(w.ended)
		return w
	}

	c.t.steps = append(c.t.steps, c.step("wait for", 0))
	ctx, cancel := context.WithCancel(c.t.ctx)
	w.leave = cancel
	c.t.cleanups = append(c.t.cleanups, func() {
		cancel()
		<-w.ended
	})
	onAttempt := protocol.WaitObserver(func(held lease.HeldError) {
		select {
		case w.queueUpdates <- held:
		default:
		}
	})
	go func() {
		defer close(w.ended)
		w.result, w.err = c.t.subject.Store.Acquire(ctx, lease.AcquireRequest{
			Key:        c.key,
			Owner:      c.owner,
			TTL:        c.ttl,
			RequestID:  c.requestID,
			Attributes: c.attributes,
			Wait:       wait,
			Clock:      c.clock,
			OnAttempt:  onAttempt,
		})
	}()

	select {
	case held := <-w.queueUpdates:
		if held.QueuePosition < 1 {
			c.t.failf("want a queue position for %q, got %d", c.owner, held.QueuePosition)
		}
	case <-w.ended:
	}
	return w
}

// awaitPosition waits until the store reports this queue position.
func (w *pendingAcquire) awaitPosition(position int) {
	t := w.who.t
	if t.err != nil {
		return
	}
	timer := time.NewTimer(asyncTimeout)
	defer timer.Stop()

	for {
		select {
		case held := <-w.queueUpdates:
			if held.QueuePosition == position {
				return
			}
		case <-w.ended:
			t.failf("want %q at queue position %d, got %w", w.who.owner, position, outcome(w.result, w.err))
			return
		case <-timer.C:
			t.failf("%q did not reach queue position %d within %v", w.who.owner, position, asyncTimeout)
			return
		}
	}
}

// asyncTimeout is how long a check waits for an asynchronous effect.
const asyncTimeout = 30 * time.Second

// granted waits for the grant of this epoch.
func (w *pendingAcquire) granted(epoch uint64) lease.Result {
	t := w.who.t
	w.await()
	result := t.wantSuccess(w.result, w.err)
	equal(t, "owner", result.Record.Owner, w.who.owner)
	equal(t, "epoch", result.Record.Epoch, epoch)
	t.wantChanged(result)
	if result.Remaining <= 0 || result.Remaining > w.who.ttl {
		t.failf("want a positive remaining time of at most %v, got %v", w.who.ttl, result.Remaining)
	}
	return result
}

// rejected waits for the rejection.
func (w *pendingAcquire) rejected() lease.HeldError {
	w.await()
	return w.who.t.wantHeld(w.result, w.err)
}

// await waits for the result, or cancels the call if the run has failed.
func (w *pendingAcquire) await() {
	if w.who.t.err != nil {
		w.leave()
		<-w.ended
		return
	}
	timer := time.NewTimer(asyncTimeout)
	defer timer.Stop()
	select {
	case <-w.ended:
	case <-timer.C:
		w.who.t.failf("waiter %q got no response within %v", w.who.owner, asyncTimeout)
		w.leave()
		<-w.ended
	}
}

// stillWaiting expects the call not to have returned.
func (w *pendingAcquire) stillWaiting() {
	select {
	case <-w.ended:
		w.who.t.failf("want %q to still be waiting, got %w", w.who.owner, outcome(w.result, w.err))
	default:
	}
}

func waitsInOrder(t *checkRun) {
	t.needsTimelyPolls()
	a := t.claimant("a")
	a.granted(1)
	b := t.claimant("b").startWait(longWait)
	c := t.claimant("c").startWait(longWait)
	d := t.claimant("d").startWait(longWait)
	t.wantHandover(a.release(1))
	b.granted(2)
	c.stillWaiting()
	t.wantHandover(t.claimant("b").release(2))
	c.granted(3)
	d.stillWaiting()
	t.wantHandover(t.claimant("c").release(3))
	d.granted(4)

	// After a's grant, the history consists of pairs: a release, and the next grant in the same log entry.
	entries := a.history()
	for i := 1; i+1 < len(entries); i += 2 {
		equal(t, "operation", entries[i].Op, lease.OpRelease)
		equal(t, "index of the grant after a release", entries[i+1].Index, entries[i].Index)
	}
}

func plainDoesNotOvertake(t *checkRun) {
	t.needsTimelyPolls()
	a := t.claimant("a")
	x := t.claimant("x")
	a.granted(1)
	b := t.claimant("b").startWait(longWait)
	c := t.claimant("c").startWait(longWait)
	t.wantHeld(x.acquire())
	t.wantHandover(a.release(1))
	equal(t, "holder", t.wantHeld(x.acquire()).Record.Owner, "b")
	b.granted(2)
	t.advance(ttl)
	equal(t, "holder", t.wantHeld(x.acquire()).Record.Owner, "c")
	c.granted(3)
}

func handedOverAtTheEnd(t *checkRun) {
	t.needsTimelyPolls()
	t.claimant("a").granted(1)
	b := t.claimant("b").startWait(longWait)
	c := t.claimant("c").startWait(longWait)
	t.advance(ttl - time.Millisecond)
	b.stillWaiting()
	t.advance(time.Millisecond)
	b.granted(2)
	c.stillWaiting()
}

func handedOverAfterTheDelay(t *checkRun) {
	t.needsTimelyPolls()
	a := t.claimant("a")
	a.granted(1)
	b := t.claimant("b").startWait(longWait)
	t.wantSuccess(a.releaseAfter(1, ttl/4))
	t.advance(ttl/4 - time.Millisecond)
	b.stillWaiting()
	t.advance(time.Millisecond)
	b.granted(2)
}

func leavesTheQueue(t *checkRun) {
	t.needsTimelyPolls()
	a := t.claimant("a")
	a.granted(1)
	b := t.claimant("b").startWait(longWait)
	c := t.claimant("c").startWait(longWait)
	b.leave()
	b.await()
	if b.err == nil {
		t.failf("want an error for the canceled waiter, got epoch %d", b.result.Record.Epoch)
	}
	c.awaitPosition(1) // the cancellation takes time to reach a remote store
	t.wantHandover(a.release(1))
	c.granted(2)
}

func waitIsOver(t *checkRun) {
	t.needsTimelyPolls()
	t.claimant("a").granted(1)
	b := t.claimant("b").startWait(longWait)
	held := t.claimant("c").startWait(100 * time.Millisecond).rejected()
	equal(t, "queue position", held.QueuePosition, 2)
	equal(t, "holder", held.Record.Owner, "a")
	b.stillWaiting()
}

// keepsQueuePosition lets b's wait time out while c is queued behind it. b then waits again with the same request
// ID, and must still be ahead of c.
func keepsQueuePosition(t *checkRun) {
	t.needsTimelyPolls()
	a := t.claimant("a")
	a.granted(1)
	b := t.claimant("b").withRequestID("attempt of b")
	first := b.startWait(1500 * time.Millisecond)
	c := t.claimant("c").startWait(longWait)
	equal(t, "queue position", first.rejected().QueuePosition, 1)
	again := b.startWait(longWait)
	t.wantHandover(a.release(1))
	again.granted(2)
	c.stillWaiting()
}

// countsOnTheCallersClock checks that SentAt falls within the call. A black-box check cannot be
// more precise.
func countsOnTheCallersClock(t *checkRun) {
	t.needsTimelyPolls()
	a := t.claimant("a")
	a.granted(1)
	clock := lease.NewSystemClock()
	b := t.claimant("b")
	b.clock = clock
	time.Sleep(time.Millisecond) // a SentAt of 0 would mean that the store has not reported it
	began := clock.Monotonic()
	waiting := b.startWait(longWait)
	t.wantHandover(a.release(1))
	result := waiting.granted(2)
	if ended := clock.Monotonic(); result.SentAt < began || result.SentAt > ended {
		t.failf("want SentAt between %v and %v, got %v", began, ended, result.SentAt)
	}
}

func handsOverTo(t *checkRun) {
	t.needsTimelyPolls()
	a := t.claimant("a")
	a.granted(1)
	release := func(owner string) (lease.Result, error) {
		return do(t, "release to "+owner, func() (lease.Result, error) {
			return t.subject.Store.Release(t.ctx, lease.ReleaseRequest{Key: a.key, Owner: "a", Epoch: 1, To: owner})
		})
	}
	releaseErr := func(owner string) error {
		_, err := release(owner)
		return err
	}
	b := t.claimant("b").startWait(longWait)
	c := t.claimant("c").startWait(longWait)
	t.wantInvalid("to", releaseErr(" "))
	t.wantInvalid("to", releaseErr(strings.Repeat("o", lease.MaxOwnerBytes+1)))
	t.wantNotWaiting("nobody", releaseErr("nobody"))
	t.wantState(a.read(), expectedRecord{owner: "a", epoch: 1, left: ttl})
	t.wantHandover(release("c"))
	c.granted(2)
	b.stillWaiting()
}

func waitLimits(t *checkRun) {
	for _, wait := range []time.Duration{-time.Millisecond, lease.MaxWait + time.Millisecond} {
		req := lease.AcquireRequest{Key: t.key("k"), Owner: "a", TTL: ttl, Wait: wait}
		_, err := do(t, "wait "+wait.String(), func() (lease.Result, error) {
			return t.subject.Store.Acquire(t.ctx, req)
		})
		t.wantInvalid("wait", err)
	}

	result, err := do(t, "acquire with the maximum wait", func() (lease.Result, error) {
		return t.subject.Store.Acquire(t.ctx, lease.AcquireRequest{
			Key:   t.key("k"),
			Owner: "a",
			TTL:   ttl,
			Wait:  lease.MaxWait,
		})
	})
	if errors.Is(err, errStopped) {
		return
	}
	equal(t, "epoch", t.wantSuccess(result, err).Record.Epoch, 1)
}
