package raftnet_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/base/flow"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
)

// These tests cover the leader's queue of clients that wait for a key. A waiter sends "polls": acquires that stay in
// the queue for a limited time. After a poll times out, its waiter keeps its position for as long again, so that it can
// send the next. The waiter that claims to have waited longest is first.
//
// The tests run in virtual time, with the helpers of waitqueue_harness_test.go:
//
//	withHeldKey(t, nodes, ...)   "holder" has the key k at epoch 1, for heldTTL (40 s), and l is the leader
//	l.poll(owner, wait, waited)  starts a poll for k that times out after wait, usually longPoll (10 s), and that claims
//	                             to have waited before
//	release(owner, epoch)        is a release of k
//	a.granted(t, owner, epoch)   waits until the poll a is granted that epoch
//	a.wantPosition(t, owner, n)  waits until the poll times out, and checks that it reports position n
//	a.pending(t, owner)          checks that the poll has not returned

// The first waiter gets the key first, in the same entry as the release.
func TestWaitersAreServedInOrder(t *testing.T) {
	withHeldKey(t, 3, func(t *testing.T, c *cluster, l *member) {
		a := l.poll("a", longPoll, noPriorWait)
		b := l.poll("b", longPoll, noPriorWait)
		before := l.fsm.AppliedIndex()
		l.mustDo(t, release("holder", 1))
		a.granted(t, "a", 2)
		b.pending(t, "b")
		l.mustDo(t, release("a", 2))
		b.granted(t, "b", 3)
		if used := l.fsm.AppliedIndex() - before; used != 2 {
			t.Errorf("two handoffs took %d entries, want 2", used)
		}
		history := l.history(t)
		i := before + 1
		want := []string{
			fmt.Sprint(i, " release holder 1"), fmt.Sprint(i, " acquire a 2"),
			fmt.Sprint(i+1, " release a 2"), fmt.Sprint(i+1, " acquire b 3"),
		}
		if !slices.Equal(history[1:], want) {
			t.Errorf("history = %q, want %q", history[1:], want)
		}
	})
}

// A poll that times out reports the waiter's position:
//
//	1 s  b times out in position 2, and polls again.
//	2 s  a times out in position 1, and sends no other poll.
//	4 s  a loses its position.
//	5 s  b times out in position 1.
func TestPollTimeoutReportsPosition(t *testing.T) {
	withHeldKey(t, 1, func(t *testing.T, c *cluster, l *member) {
		began := time.Now()
		a := l.poll("a", 2*time.Second, noPriorWait)
		b := l.poll("b", time.Second, noPriorWait)
		b.wantPosition(t, "b", 2)
		if took := time.Since(began); took != time.Second {
			t.Errorf("poll of b returned after %v, want 1s", took)
		}
		b = l.poll("b", 4*time.Second, noPriorWait) // in time to keep its position
		a.wantPosition(t, "a", 1)
		time.Sleep(3 * time.Second) // a loses its position
		b.wantPosition(t, "b", 1)
		result, err := l.do(acquire("k", "c", heldTTL))
		if lease.CodeOf(err) != lease.CodeHeld || err.(*lease.HeldError).QueuePosition != 0 {
			t.Errorf("plain acquire = %v, %v; want a HeldError without a queue position", result, err)
		}
	})
}

// When a lease expires, the key goes immediately to the first waiter that has a poll.
//
//	0 s   "gone" polls for 1 s, and never again.
//	35 s  "away" and b join. "away" is first, because it claims to have waited for a minute.
//	36 s  The poll of "away" ends.
//	40 s  The lease expires, and only b has a poll.
func TestHandoffAtExpiry(t *testing.T) {
	withHeldKey(t, 3, func(t *testing.T, c *cluster, l *member) {
		end := time.Now().Add(heldTTL)
		gone := l.poll("gone", time.Second, noPriorWait)
		gone.wantPosition(t, "gone", 1)
		time.Sleep(heldTTL - 6*time.Second)
		away := l.poll("away", time.Second, time.Minute)
		b := l.poll("b", longPoll, noPriorWait)
		away.wantPosition(t, "away", 1)
		b.granted(t, "b", 2)
		if late := time.Since(end); late < 0 || late > 5*time.Millisecond {
			t.Errorf("granted %v after expiry, want 0 to 5ms", late)
		}
	})
}

// The lease would expire halfway through a's poll of 10 s, but is renewed, so a keeps waiting. The log needs only the
// renewal and 10 ticks, the entries that record the cluster clock.
func TestRenewalKeepsWaitersWaiting(t *testing.T) {
	withHeldKey(t, 1, func(t *testing.T, c *cluster, l *member) {
		time.Sleep(heldTTL - 5*time.Second)
		a := l.poll("a", longPoll, noPriorWait)
		before := l.fsm.AppliedIndex()
		l.mustDo(t, protocol.MutationOf(lease.RenewRequest{Key: "k", Owner: "holder", Epoch: 1, TTL: heldTTL}))
		a.wantPosition(t, "a", 1)
		if used := l.fsm.AppliedIndex() - before; used > 11 { // the renewal, and a tick a second
			t.Errorf("renewal and wait took %d entries, want at most 11", used)
		}
	})
}

func TestWaitReportsAttributesAfterRenewal(t *testing.T) {
	withHeldKey(t, 1, func(t *testing.T, _ *cluster, l *member) {
		l.mustDo(t, release("holder", 1))
		l.mustDo(t, protocol.MutationOf(lease.AcquireRequest{
			Key:        "k",
			Owner:      "holder",
			TTL:        heldTTL,
			Attributes: map[string]string{"addr": "x"},
		}))
		standby := l.poll("standby", 2*time.Second, noPriorWait)
		time.Sleep(time.Second)
		l.mustDo(t, protocol.MutationOf(lease.RenewRequest{Key: "k", Owner: "holder", Epoch: 2, TTL: heldTTL}))
		held, ok := errors.AsType[*lease.HeldError]((<-standby.result).err)
		if !ok || held.Record.Attributes["addr"] != "x" {
			t.Errorf("Wait() = %#v, want a HeldError with the attribute addr", held)
		}
	})
}

// A waiter whose call ends leaves the queue immediately. A waiter between two polls keeps its
// position, but is skipped.
func TestWaitersWithoutAPollAreSkipped(t *testing.T) {
	withHeldKey(t, 3, func(t *testing.T, c *cluster, l *member) {
		a := l.poll("a", longPoll, noPriorWait)
		b := l.poll("b", time.Second, noPriorWait)
		d := l.poll("d", longPoll, noPriorWait)
		a.cancel()
		if got := <-a.result; !errors.Is(got.err, lease.ErrUnavailable) {
			t.Errorf("canceled poll = %v, want ErrUnavailable", got.err)
		}
		b.wantPosition(t, "b", 1)
		l.mustDo(t, release("holder", 1))
		d.granted(t, "d", 2)
		b = l.poll("b", longPoll, noPriorWait)
		l.mustDo(t, release("d", 2))
		b.granted(t, "b", 3)
	})
}

// A plain acquire does not overtake waiters, whether it comes before the release, after it in the
// same entry, or when the lease has just expired.
func TestPlainAcquireDoesNotOvertake(t *testing.T) {
	withHeldKey(t, 3, func(t *testing.T, c *cluster, l *member) {
		a := l.poll("a", longPoll, noPriorWait)
		b := l.poll("b", longPoll, noPriorWait)
		resume := l.log.hang() // mutations that come now are packed into one entry
		outcomes := make(chan []protocol.Outcome, 3)
		propose := func(ms ...protocol.Mutation) {
			go func() {
				got, err := l.Propose(context.Background(), ms)
				if err != nil {
					t.Error(err)
				}
				outcomes <- got
			}()
			synctest.Wait()
		}
		// Unrelated acquires keep the proposer busy with the blocked log, so that the batch after them has to queue.
		for _, key := range []string{"x", "y"} {
			propose(acquire(key, "o", heldTTL))
		}
		propose(acquire("k", "early", heldTTL), release("holder", 1), acquire("k", "late", heldTTL))
		resume()
		var batchOutcomes []protocol.Outcome
		for range 3 {
			if got := <-outcomes; len(got) > 1 {
				batchOutcomes = got
			}
		}
		// "early" (0) finds the key still with the holder, the release (1) succeeds, and "late" (2) finds it with a.
		for i, o := range batchOutcomes {
			isAcquire := i%2 == 0
			if held := lease.CodeOf(o.Err) == lease.CodeHeld; held != isAcquire {
				t.Errorf("mutation %d = %v, want a HeldError for exactly the two acquires", i, o.Err)
			}
		}
		a.granted(t, "a", 2)
		b.pending(t, "b")
		b.cancel()
	})
}

// Four clients that do not wait try to acquire k several times per millisecond, from 20 ms before the expiry until 50
// ms after it. The waiter must still win.
func TestPlainAcquireDoesNotOvertakeAtExpiry(t *testing.T) {
	withHeldKey(t, 3, func(t *testing.T, c *cluster, l *member) {
		end := time.Now().Add(heldTTL)
		time.Sleep(heldTTL - 5*time.Second)
		a := l.poll("a", longPoll, noPriorWait)
		time.Sleep(time.Until(end) - 20*time.Millisecond)
		stop := make(chan struct{})
		for i := range 4 {
			go func() {
				for time.Since(end) < 50*time.Millisecond {
					if _, err := l.do(acquire("k", fmt.Sprint("plain", i), heldTTL)); err == nil {
						t.Errorf("plain acquire %d succeeded %v after expiry, want the waiter to get the key",
							i, time.Since(end))
					}
					time.Sleep(137 * time.Microsecond)
				}
				stop <- struct{}{}
			}()
		}
		a.granted(t, "a", 2)
		for range 4 {
			<-stop
		}
	})
}

// When the leader changes, polls end with ErrUnavailable. At the next leader, the position of a
// waiter depends on how long it has waited.
func TestWaitQueuesEndWithTheLeadership(t *testing.T) {
	withHeldKey(t, 3, func(t *testing.T, c *cluster, l *member) {
		a := l.poll("a", longPoll, noPriorWait)
		b := l.poll("b", longPoll, noPriorWait)
		time.Sleep(time.Second) // until both polls only wait
		began := time.Now()
		c.isolate(l)
		for _, w := range []waiting{a, b} {
			if got := <-w.result; !errors.Is(got.err, lease.ErrUnavailable) {
				t.Errorf("Wait() on an isolated leader = %v, want ErrUnavailable", got.err)
			}
		}
		if took := time.Since(began); took > 3*time.Second {
			t.Errorf("poll returned after %v, want at most 3s", took)
		}
		next := c.leader(l)
		c.heal()
		b = next.poll("b", longPoll, time.Second)
		a = next.poll("a", longPoll, 2*time.Second)
		next.mustDo(t, release("holder", 1))
		a.granted(t, "a", 2)
		b.pending(t, "b")
		b.cancel()
		_, err := l.Wait(context.Background(), protocol.Poll{Mutation: acquire("k", "x", heldTTL), Wait: time.Second})
		if !errors.Is(err, lease.ErrUnavailable) {
			t.Errorf("Wait() on the old leader = %v, want ErrUnavailable", err)
		}
	})
}

func TestStoppingEndsWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := openCluster(t, 1)
		l := c.leader()
		l.mustDo(t, acquire("k", "holder", heldTTL))
		a := l.poll("a", longPoll, noPriorWait)
		began := time.Now()
		c.close()
		if got := <-a.result; !errors.Is(got.err, lease.ErrUnavailable) || time.Since(began) > time.Second {
			t.Errorf("Wait() returned %v after Close with %v, want ErrUnavailable within 1s",
				time.Since(began), got.err)
		}
	})
}

// A thousand handoffs cost a thousand entries, with no rejected acquires.
func TestHandoffCostsOneEntry(t *testing.T) {
	withHeldKey(t, 1, func(t *testing.T, c *cluster, l *member) {
		const n = 1000
		var waiters []waiting
		for i := range n {
			waiters = append(waiters, l.poll(fmt.Sprint(i), 10*time.Second, noPriorWait))
		}
		before := l.fsm.AppliedIndex()
		l.mustDo(t, release("holder", 1))
		for i, w := range waiters {
			waiterName := fmt.Sprint(i)
			w.granted(t, waiterName, uint64(i+2))
			l.mustDo(t, release(waiterName, uint64(i+2)))
		}
		if used := l.fsm.AppliedIndex() - before; used > n+n/10 { // allows for ticks
			t.Errorf("%d entries for %d handoffs, want at most 10%% extra", used, n)
		}
	})
}

func TestTooManyWaiters(t *testing.T) {
	testsize.Full(t, "the race detector takes long for so many; node has a test of their bound in bytes")
	withHeldKey(t, 1, func(t *testing.T, c *cluster, l *member) {
		ctx, cancel := context.WithCancel(context.Background())
		defer cancel()
		for i := range protocol.MaxWaitersPerKey {
			owner := fmt.Sprint(i)
			go func() {
				_, _ = l.Wait(ctx, protocol.Poll{
					Mutation: protocol.MutationOf(lease.AcquireRequest{Key: "k", Owner: owner, TTL: heldTTL, RequestID: owner}),
					Wait:     10 * time.Second,
				})
			}()
		}
		synctest.Wait()
		got := <-l.poll("one more", longPoll, noPriorWait).result
		exhausted, ok := errors.AsType[*lease.ExhaustedError](got.err)
		if !ok || exhausted.Limit != protocol.MaxWaitersPerKey || exhausted.Key != "k" {
			t.Errorf("Wait() beyond the limit = %v, want an ExhaustedError for k with MaxWaitersPerKey", got.err)
		}
		cancel()
		synctest.Wait()
		another := l.poll("another", time.Second, noPriorWait)
		another.wantPosition(t, "another", 1)
	})
}

// One small batch releases 300 keys, each of which has a waiter with 4 kB of attributes. The waiters' acquires add 1.2
// MB, which the leader must spread over several entries.
func TestEntryWithWaitersIsNotTooLarge(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := openCluster(t, 1)
		defer c.close()
		l := c.leader()
		const n = 300
		large := map[string]string{"v": strings.Repeat("0", 4000)}
		var releases []protocol.Mutation
		granted := make(chan error, n)
		for i := range n {
			key := fmt.Sprint("k", i)
			l.mustDo(t, acquire(key, "holder", heldTTL))
			releases = append(releases, protocol.MutationOf(lease.ReleaseRequest{Key: key, Owner: "holder", Epoch: 1}))
			m := protocol.MutationOf(lease.AcquireRequest{Key: key, Owner: "w", TTL: heldTTL, RequestID: key, Attributes: large})
			go func() {
				_, err := l.Wait(context.Background(), protocol.Poll{Mutation: m, Wait: 10 * time.Second})
				granted <- err
			}()
		}
		synctest.Wait()
		outcomes, err := l.Propose(context.Background(), releases)
		require.NoError(t, err)
		for i, o := range outcomes {
			if o.Err != nil {
				t.Errorf("release %d = %v, want nil", i, o.Err)
			}
		}
		for range n {
			assert.NoError(t, <-granted)
		}
	})
}

// A poll is "parked" once it only waits, and no longer counts toward the server's limit of concurrent requests.
//
// A waiter's first poll proposes an acquire, and must not be parked before that entry is applied. Its second poll
// proposes nothing, but must be parked too. parkedAt records the applied index at that moment, or stays 0.
func TestPollIsParkedAfterItsAcquireIsApplied(t *testing.T) {
	withHeldKey(t, 3, func(t *testing.T, _ *cluster, l *member) {
		want := l.fsm.AppliedIndex() + 1
		m := protocol.MutationOf(lease.AcquireRequest{Key: "k", Owner: "a", TTL: heldTTL, RequestID: "a"})
		for i := range 2 {
			var parkedAt atomic.Uint64
			ctx := flow.OnPark(t.Context(), func() { parkedAt.CompareAndSwap(0, l.fsm.AppliedIndex()) })
			_, err := l.Wait(ctx, protocol.Poll{Mutation: m, Wait: 100 * time.Millisecond, Waited: time.Minute})
			if got := parkedAt.Load(); got < want {
				t.Errorf("poll %d was parked at index %d, want %d: %v", i, got, want, err)
			}
		}
	})
}
