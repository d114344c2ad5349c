package raftnet_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
)

// A client waits for a key by sending "polls": acquires that stay open for a while. These tests check which poll
// receives a grant. In each, "holder" has the key at epoch 1, so the next grant has epoch 2. l is the leader, and
// l.log.hang blocks its disk, which keeps the granting entry in flight. waitqueue_harness_test.go has the helpers.

// doInBackground proposes a mutation, and lets it get as far as it can. The channel receives its result.
func (m *member) doInBackground(mutation protocol.Mutation) <-chan error {
	result := make(chan error, 1)
	go func() {
		_, err := m.do(mutation)
		result <- err
	}()
	synctest.Wait()
	return result
}

// The entry that grants the key to a's first poll is stuck for 400 ms, and then a sends a second poll. A holder counts
// its lease from when it sent the poll. So the second poll must not report the full TTL, as the first does, or the
// holder would count on 400 ms more than it was granted.
func TestGrantBelongsToPollInEntry(t *testing.T) {
	withHeldKey(t, 3, func(t *testing.T, c *cluster, l *member) {
		first := l.poll("a", longPoll, noPriorWait)
		resume := l.log.hang()
		released := l.doInBackground(release("holder", 1))
		filled := l.doInBackground(acquire("x", "o", heldTTL))
		// Two entries are now in flight, so the second poll gets into an entry only when those are done.
		time.Sleep(400 * time.Millisecond) // too short for the leader to step down
		second := l.poll("a", longPoll, noPriorWait)
		first.pending(t, "the first poll")
		sent := time.Now()
		resume()
		require.NoError(t, errors.Join(<-released, <-filled))
		one := first.granted(t, "a", 2)
		two := second.granted(t, "a", 2)
		end := one.Now.Add(one.Remaining)
		if one.Remaining != heldTTL || two.Now.Add(two.Remaining) > end {
			t.Errorf("first poll has %v at %d, second %v at %d; want the full TTL, then no later expiry",
				one.Remaining, one.Now, two.Remaining, two.Now)
		}
		if limit := heldTTL - 400*time.Millisecond; two.Remaining > limit {
			t.Errorf("the second poll, sent at %v, has %v, more than %v", sent, two.Remaining, limit)
		}
	})
}

// A poll that a later one replaces returns immediately; only the later one gets the grant.
func TestPollReplacesOlderPoll(t *testing.T) {
	withHeldKey(t, 1, func(t *testing.T, c *cluster, l *member) {
		first := l.poll("a", longPoll, noPriorWait)
		b := l.poll("b", longPoll, noPriorWait)
		time.Sleep(time.Second)
		before := l.fsm.AppliedIndex()
		second := l.poll("a", longPoll, noPriorWait)
		first.wantPosition(t, "a", 1)
		if used := l.fsm.AppliedIndex() - before; used != 0 {
			t.Errorf("replacing a poll took %d entries, want 0", used)
		}
		first.cancel() // has no effect on the second
		l.mustDo(t, release("holder", 1))
		second.granted(t, "a", 2)
		b.pending(t, "b")
		b.cancel()
	})
}

// a cancels its poll while the entry that grants it epoch 2 is in flight. Nobody can learn of that grant, so the leader
// releases it, and b gets epoch 3.
func TestGrantToCanceledCallIsReleased(t *testing.T) {
	withHeldKey(t, 3, func(t *testing.T, c *cluster, l *member) {
		a := l.poll("a", longPoll, noPriorWait)
		b := l.poll("b", longPoll, noPriorWait)
		resume := l.log.hang()
		released := l.doInBackground(release("holder", 1))
		a.cancel()
		if got := <-a.result; !errors.Is(got.err, lease.ErrOutcomeUnknown) {
			t.Errorf("canceled poll = %v, want ErrOutcomeUnknown", got.err)
		}
		resume()
		require.NoError(t, <-released)
		b.granted(t, "b", 3)
		// Retrying the attempt does not acquire the key.
		retry := lease.AcquireRequest{Key: "k", Owner: "a", TTL: heldTTL, RequestID: "a"}
		if _, err := l.do(protocol.MutationOf(retry)); lease.CodeOf(err) != lease.CodeLost {
			t.Errorf("retried acquire = %v, want a LostError", err)
		}
	})
}

// The grant to a canceled poll must not be released if another call with the same request ID can learn of it: a later
// poll, or an acquire that does not wait.
func TestGrantVisibleToAnotherCallIsNotReleased(t *testing.T) {
	for name, secondCall := range map[string]func(l *member) waiting{
		"a later poll": func(l *member) waiting { return l.poll("a", longPoll, noPriorWait) },
		"a plain acquire": func(l *member) waiting {
			w := waiting{result: make(chan pollResult, 1)}
			go func() {
				result, err := l.do(protocol.MutationOf(lease.AcquireRequest{Key: "k", Owner: "a", TTL: heldTTL, RequestID: "a"}))
				w.result <- pollResult{result, err}
			}()
			synctest.Wait()
			return w
		},
	} {
		t.Run(name, func(t *testing.T) {
			withHeldKey(t, 3, func(t *testing.T, c *cluster, l *member) {
				a := l.poll("a", longPoll, noPriorWait)
				resume := l.log.hang()
				released := l.doInBackground(release("holder", 1))
				second := secondCall(l)
				a.cancel()
				<-a.result
				resume()
				<-released
				second.granted(t, "a", 2)
				time.Sleep(time.Second)
				if view, err := l.fsm.Get("k"); err != nil || view.Record.ExpiredAt(view.Now) {
					t.Errorf("Get() = %+v, %v; want the lease still held", view, err)
				}
			})
		})
	}
}

// The owner can hand its key to b, although a is first in the queue, but not to somebody who is not waiting.
func TestReleaseToAWaiter(t *testing.T) {
	withHeldKey(t, 3, func(t *testing.T, c *cluster, l *member) {
		a := l.poll("a", longPoll, noPriorWait)
		b := l.poll("b", longPoll, noPriorWait)
		ctx := context.Background()
		_, err := l.ReleaseTo(ctx, release("holder", 1), "nobody")
		rejected, ok := errors.AsType[*lease.NotWaitingError](err)
		if !ok || *rejected != (lease.NotWaitingError{Key: "k", Owner: "nobody"}) {
			t.Errorf("ReleaseTo(non-waiter) = %v, want a NotWaitingError with the key and owner", err)
		}
		a.pending(t, "a")
		if _, err := l.ReleaseTo(ctx, release("holder", 1), "b"); err != nil {
			t.Fatal(err)
		}
		b.granted(t, "b", 2)
		if _, err := l.ReleaseTo(ctx, release("holder", 1), "b"); lease.CodeOf(err) != lease.CodeLost {
			t.Errorf("retried ReleaseTo() = %v, want a LostError", err)
		}
		a.pending(t, "a")
		a.cancel()
	})
}

// Only the owner can name the next owner, also when the lease has just expired.
func TestReleaseToRequiresCurrentOwner(t *testing.T) {
	withHeldKey(t, 3, func(t *testing.T, _ *cluster, l *member) {
		end := time.Now().Add(heldTTL)
		time.Sleep(heldTTL - 6*time.Second)
		first := l.poll("first", longPoll, noPriorWait)
		last := l.poll("last", longPoll, noPriorWait)
		time.Sleep(time.Until(end.Add(-2 * time.Millisecond)))

		// Around the expiry, strangers keep trying to hand the key to the last waiter.
		interval := testsize.Pick(10*time.Microsecond, 50*time.Microsecond)
		done := make(chan struct{})
		for range 8 {
			go func() {
				for ; time.Since(end) < 10*time.Millisecond; time.Sleep(interval) {
					_, _ = l.ReleaseTo(context.Background(), release("stranger", 1), "last")
				}
				done <- struct{}{}
			}()
		}
		first.granted(t, "first", 2)
		for range 8 {
			<-done
		}
		last.pending(t, "last")
		last.cancel()
	})
}

// A poll times out while the entry with its grant is being written. It must not report that another owner has the key.
func TestPollTimeoutWaitsForGrantInFlight(t *testing.T) {
	withHeldKey(t, 1, func(t *testing.T, _ *cluster, l *member) {
		a := l.poll("a", time.Second, noPriorWait)
		resume := l.log.hang()
		released := l.doInBackground(release("holder", 1))
		time.Sleep(2 * time.Second)
		resume()
		require.NoError(t, <-released)
		a.granted(t, "a", 2)
	})
}
