package raftnet_test

import (
	"testing"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// The first acquire of a new waiter "lingers" if others are ahead of it: it waits briefly to share a log entry.
// In these tests, "holder" has the key at epoch 1. The arguments of l.poll are the owner, the length of the
// poll, and how long the owner claims to have waited before.

// While others wait, an owner that releases the key and queues again gets no entry of its own:
// its acquire goes into the entry with the next owner's release.
//
// The timer of the lease's end can cause one extra entry at the moment of a release, so there are
// up to three attempts.
func TestRequeuedOwnerSharesNextEntry(t *testing.T) {
	var used [2]uint64 // the entries after two handoffs, and after three
	for range 3 {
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
			used[0] = l.fsm.AppliedIndex() - before
			l.mustDo(t, release("b", 3))
			requeued.granted(t, "holder", 4)
			used[1] = l.fsm.AppliedIndex() - before
		})
		if used == [2]uint64{2, 3} {
			return
		}
	}
	t.Errorf("two handoffs took %d entries, three %d; want 2 and 3", used[0], used[1])
}

// A new attempt gets an entry of its own at most maxLinger after its first poll. It gets one
// immediately if no other waiter comes before it.
func TestNewAttemptIsProposedInTime(t *testing.T) {
	const linger = 10 * time.Millisecond
	withHeldKey(t, 1, func(t *testing.T, c *cluster, l *member) {
		last := l.fsm.AppliedIndex()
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

// A retry of a granted attempt returns that grant as quickly as a new attempt would return a
// HeldError. After the lease has ended, it returns LEASE_LOST.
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
