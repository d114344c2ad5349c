package leasetest

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/leasenode/leasenode/lease"
)

func waitChecks() []Check {
	return []Check{
		{"who waits is granted in the order of coming, by the release", waitsInOrder},
		{"who does not wait is not served before those who do", plainDoesNotOvertake},
		{"a lease that ends is handed to the first in line", handedOverAtTheEnd},
		{"who leaves the line is not granted", leavesTheQueue},
		{"a wait that is over is refused with the place in line", waitIsOver},
		{"an attempt that waits again has its place", keepsQueuePosition},
		{"a release to a waiter hands over out of turn, to anyone else it does nothing", handsOverTo},
		{"a lease that was waited for is counted on the caller's clock", countsOnTheCallersClock},
		{"waits are held to their limits", waitLimits},
	}
}

// longWait is longer than any check takes.
const longWait = 5 * time.Minute

// pendingAcquire is a call that waits. It is ended with its run.
type pendingAcquire struct {
	who    claimant
	leave  context.CancelFunc
	joined chan lease.HeldError // told while waiting; the latest is enough
	ended  chan struct{}
	result lease.Result // set before ended is closed
	err    error
}

// waits has c wait for the key, and returns when it is in the queue, or was answered.
func (c claimant) waits(wait time.Duration) *pendingAcquire {
	w := &pendingAcquire{who: c, leave: func() {}, joined: make(chan lease.HeldError, 1), ended: make(chan struct{})}
	if c.t.err != nil || c.t.ctx.Err() != nil {
		w.err = errStopped
		close(w.ended)
		return w
	}
	c.t.steps = append(c.t.steps, c.step("wait for", 0))
	ctx, cancel := context.WithCancel(c.t.ctx)
	w.leave = cancel
	c.t.atEnd = append(c.t.atEnd, func() { cancel(); <-w.ended })
	onTry := lease.WaitObserver(func(held lease.HeldError) {
		select {
		case w.joined <- held:
		default:
		}
	})
	go func() {
		defer close(w.ended)
		w.result, w.err = c.t.subject.Store.Acquire(ctx, lease.AcquireRequest{
			Key: c.key, Owner: c.owner, TTL: c.ttl, RequestID: c.requestID, Attributes: c.attributes, Wait: wait, Clock: c.clock, OnAttempt: onTry,
		})
	}()
	select {
	case held := <-w.joined:
		if held.QueuePosition < 1 {
			c.t.failf("want %q told its place in line, got %d", c.owner, held.QueuePosition)
		}
	case <-w.ended:
	}
	return w
}

// placed waits until the caller is told that this is the place in the queue now.
func (w *pendingAcquire) placed(place int) {
	t := w.who.t
	if t.err != nil {
		return
	}
	timer := time.NewTimer(patience)
	defer timer.Stop()
	for {
		select {
		case held := <-w.joined:
			if held.QueuePosition == place {
				return
			}
		case <-w.ended:
			t.failf("want %q told of place %d, got %w", w.who.owner, place, outcome(w.result, w.err))
			return
		case <-timer.C:
			t.failf("want %q told of place %d, was not in %v", w.who.owner, place, patience)
			return
		}
	}
}

// patience is how long a store may take for what it does by itself.
const patience = 30 * time.Second

// granted waits for the grant of this epoch.
func (w *pendingAcquire) granted(epoch uint64) lease.Result {
	t := w.who.t
	w.await()
	result := t.done(w.result, w.err)
	equal(t, "owner", result.Record.Owner, w.who.owner)
	equal(t, "epoch", result.Record.Epoch, epoch)
	t.changed(result)
	if result.Remaining <= 0 || result.Remaining > w.who.ttl {
		t.failf("want it remain for up to %v, got %v", w.who.ttl, result.Remaining)
	}
	return result
}

// rejected waits for the rejection.
func (w *pendingAcquire) rejected() lease.HeldError {
	w.await()
	return w.who.t.held(w.result, w.err)
}

// await waits for the answer, unless the run has ended.
func (w *pendingAcquire) await() {
	if w.who.t.err != nil {
		w.leave()
		<-w.ended
		return
	}
	timer := time.NewTimer(patience)
	defer timer.Stop()
	select {
	case <-w.ended:
	case <-timer.C:
		w.who.t.failf("want an answer to %q, who waits, got none in %v", w.who.owner, patience)
		w.leave()
		<-w.ended
	}
}

// goesOn expects that there is no answer yet.
func (w *pendingAcquire) goesOn() {
	select {
	case <-w.ended:
		w.who.t.failf("want %q wait on, got %w", w.who.owner, outcome(w.result, w.err))
	default:
	}
}

func waitsInOrder(t *checkRun) {
	t.inTime()
	a := t.claimant("a")
	a.granted(1)
	b, c, d := t.claimant("b").waits(longWait), t.claimant("c").waits(longWait), t.claimant("d").waits(longWait)
	t.handedOver(a.release(1))
	b.granted(2)
	c.goesOn()
	t.handedOver(t.claimant("b").release(2))
	c.granted(3)
	d.goesOn()
	t.handedOver(t.claimant("c").release(3))
	d.granted(4)
	entries := a.history()
	for i := 1; i+1 < len(entries); i += 2 {
		equal(t, "operation", entries[i].Op, lease.OpRelease)
		equal(t, "index of the grant after a release", entries[i+1].Index, entries[i].Index)
	}
}

func plainDoesNotOvertake(t *checkRun) {
	t.inTime()
	a, x := t.claimant("a"), t.claimant("x")
	a.granted(1)
	b, c := t.claimant("b").waits(longWait), t.claimant("c").waits(longWait)
	t.held(x.acquire())
	t.handedOver(a.release(1))
	equal(t, "holder", t.held(x.acquire()).Record.Owner, "b")
	b.granted(2)
	t.advance(ttl)
	equal(t, "holder", t.held(x.acquire()).Record.Owner, "c")
	c.granted(3)
}

func handedOverAtTheEnd(t *checkRun) {
	t.inTime()
	t.claimant("a").granted(1)
	b, c := t.claimant("b").waits(longWait), t.claimant("c").waits(longWait)
	t.advance(ttl - time.Millisecond)
	b.goesOn()
	t.advance(time.Millisecond)
	b.granted(2)
	c.goesOn()
}

func leavesTheQueue(t *checkRun) {
	t.inTime()
	a := t.claimant("a")
	a.granted(1)
	b, c := t.claimant("b").waits(longWait), t.claimant("c").waits(longWait)
	b.leave()
	b.await()
	if b.err == nil {
		t.failf("want an error for who left the line, got epoch %d", b.result.Record.Epoch)
	}
	c.placed(1) // a store that is far hears of it a little later
	t.handedOver(a.release(1))
	c.granted(2)
}

func waitIsOver(t *checkRun) {
	t.inTime()
	t.claimant("a").granted(1)
	b := t.claimant("b").waits(longWait)
	held := t.claimant("c").waits(100 * time.Millisecond).rejected()
	equal(t, "place", held.QueuePosition, 2)
	equal(t, "holder", held.Record.Owner, "a")
	b.goesOn()
}

func keepsQueuePosition(t *checkRun) {
	t.inTime()
	a := t.claimant("a")
	a.granted(1)
	b := t.claimant("b").attempt("attempt of b")
	first := b.waits(1500 * time.Millisecond)
	c := t.claimant("c").waits(longWait)
	equal(t, "place", first.rejected().QueuePosition, 1)
	again := b.waits(longWait)
	t.handedOver(a.release(1))
	again.granted(2)
	c.goesOn()
}

// countsOnTheCallersClock holds that the answer says when the granted try was sent: after
// the call began, and before it returned. How well it says it, no check from without can
// tell.
func countsOnTheCallersClock(t *checkRun) {
	t.inTime()
	a := t.claimant("a")
	a.granted(1)
	clock := lease.NewSystemClock()
	b := t.claimant("b")
	b.clock = clock
	time.Sleep(time.Millisecond) // no reading is 0
	began := clock.Monotonic()
	waiting := b.waits(longWait)
	t.handedOver(a.release(1))
	result := waiting.granted(2)
	if ended := clock.Monotonic(); result.SentAt < began || result.SentAt > ended {
		t.failf("want the granted try sent between %v and %v, got %v", began, ended, result.SentAt)
	}
}

func handsOverTo(t *checkRun) {
	t.inTime()
	a := t.claimant("a")
	a.granted(1)
	release := func(owner string) (lease.Result, error) {
		return do(t, "release to "+owner, func() (lease.Result, error) {
			return t.subject.Store.Release(t.ctx, lease.ReleaseRequest{Key: a.key, Owner: "a", Epoch: 1, To: owner})
		})
	}
	to := func(owner string) error { _, err := release(owner); return err }
	b, c := t.claimant("b").waits(longWait), t.claimant("c").waits(longWait)
	t.invalid("to", to(" "))
	t.invalid("to", to(strings.Repeat("o", lease.MaxOwnerBytes+1)))
	t.notWaiting("nobody", to("nobody"))
	t.shows(a.read(), expectedRecord{owner: "a", epoch: 1, left: ttl})
	t.handedOver(release("c"))
	c.granted(2)
	b.goesOn()
}

func waitLimits(t *checkRun) {
	for _, wait := range []time.Duration{-time.Millisecond, lease.MaxWait + time.Millisecond} {
		req := lease.AcquireRequest{Key: t.key("k"), Owner: "a", TTL: ttl, Wait: wait}
		_, err := do(t, "wait "+wait.String(), func() (lease.Result, error) { return t.subject.Store.Acquire(t.ctx, req) })
		t.invalid("wait", err)
	}
	result, err := do(t, "wait the longest", func() (lease.Result, error) {
		return t.subject.Store.Acquire(t.ctx, lease.AcquireRequest{Key: t.key("k"), Owner: "a", TTL: ttl, Wait: lease.MaxWait})
	})
	if errors.Is(err, errStopped) {
		return
	}
	equal(t, "epoch", t.done(result, err).Record.Epoch, 1)
}
