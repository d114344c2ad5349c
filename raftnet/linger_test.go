package raftnet_test

import (
	"testing"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// A client that joins the queue for a key proposes an acquire, which would normally cost a log entry. If others are
// ahead of it, that acquire is not urgent. So it "lingers" for up to 10 ms, to share an entry with other mutations.
//
// In these tests, l is the leader, and "holder" has the key at epoch 1. A "poll" is one request of a waiting client:
//
//	p := l.poll(owner, length, waited)  sends one; the longer an owner claims to have waited, the better its position
//	p.granted(t, owner, epoch)          expects that it returns the key at that epoch

// The key passes from "holder" to a, to b, and back to "holder", who has queued again. Each handoff must take one log
// entry. The acquire with which "holder" queues must take none, because it shares the entry of a's release.
func TestRequeuedOwnerSharesNextEntry(t *testing.T) {
	withHeldKey(t, 3, func(t *testing.T, c *cluster, l *member) {
		a := l.poll("a", longPoll, noPriorWait)
		b := l.poll("b", longPoll, noPriorWait)
		time.Sleep(time.Second)
		before := l.fsm.AppliedIndex()
		l.mustDo(t, release("holder", 1))
		a.granted(t, "a", 2)
		requeued := l.poll("holder", longPoll, noPriorWait)
		l.mustDo(t, release("a", 2))
		b.granted(t, "b", 3)
		afterTwo := l.fsm.AppliedIndex() - before
		l.mustDo(t, release("b", 3))
		requeued.granted(t, "holder", 4)
		if afterThree := l.fsm.AppliedIndex() - before; afterTwo != 2 || afterThree != 3 {
			t.Errorf("two handoffs took %d entries, three %d; want 2 and 3", afterTwo, afterThree)
		}
	})
}

// If no other mutation comes along, a lingering acquire gets an entry of its own 10 ms after the waiter's first poll.
// A waiter at the front of the queue does not linger at all.
func TestNewAttemptIsProposedInTime(t *testing.T) {
	const linger = 10 * time.Millisecond
	withHeldKey(t, 1, func(t *testing.T, c *cluster, l *member) {
		last := l.fsm.AppliedIndex()
		// wantEntries checks how many entries were applied since its previous call.
		wantEntries := func(label string, want uint64) {
			t.Helper()
			now := l.fsm.AppliedIndex()
			if now-last != want {
				t.Errorf("%s: %d entries, want %d", label, now-last, want)
			}
			last = now
		}

		a := l.poll("a", longPoll, time.Minute)
		wantEntries("the only one", 1)

		// b is behind a. Its second poll, at 9 ms, makes the first return, but does not restart the 10 ms.
		b := l.poll("b", longPoll, noPriorWait)
		time.Sleep(linger - time.Millisecond)
		b2 := l.poll("b", longPoll, noPriorWait)
		b.wantPosition(t, "b", 2)
		wantEntries("one behind another, while it lingers", 0)
		time.Sleep(2 * time.Millisecond)
		wantEntries("one behind another", 1)

		first := l.poll("first", longPoll, 2*time.Minute)
		wantEntries("one that has waited longest", 1)
		l.mustDo(t, release("holder", 1))
		first.granted(t, "first", 2)
		a.cancel()
		b2.cancel()
	})
}

// a gets the key while b still waits. A repetition of a's poll must return that same grant, instead of queuing behind
// b. Once a's lease has ended, a repetition returns LEASE_LOST.
func TestRetryAmongWaitersIsIdempotent(t *testing.T) {
	withHeldKey(t, 3, func(t *testing.T, c *cluster, l *member) {
		a := l.poll("a", longPoll, noPriorWait)
		b := l.poll("b", longPoll, noPriorWait)
		l.mustDo(t, release("holder", 1))
		a.granted(t, "a", 2)
		l.poll("a", longPoll, noPriorWait).granted(t, "a", 2)
		late := l.poll("a", longPoll, noPriorWait)
		l.mustDo(t, release("a", 2))
		late.granted(t, "a", 2) // it was sent before the release
		b.granted(t, "b", 3)
		got := <-l.poll("a", longPoll, noPriorWait).result
		if lease.CodeOf(got.err) != lease.CodeLost {
			t.Errorf("retried poll after the release = %+v, want a LostError", got)
		}
	})
}
