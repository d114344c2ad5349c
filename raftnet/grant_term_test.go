package raftnet_test

import (
	"bytes"
	"runtime/debug"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/raftnet"
)

// stallingClock stalls the proposer, the leader's goroutine that turns queued mutations into log entries. Once armed,
// it blocks the proposer's next reading of the clock until resume is closed.
type stallingClock struct {
	lease.Clock
	armed  atomic.Bool
	resume chan struct{}
}

func (c *stallingClock) Wall() time.Time {
	if c.armed.Load() && bytes.Contains(debug.Stack(), []byte("proposeEntry")) && c.armed.Swap(false) {
		<-c.resume
	}
	return c.Clock.Wall()
}

// If a client has stopped waiting by the time it is granted a key, the leader queues a release of that grant. In a
// later term, the leader must drop that release, because the client may have received the grant from another leader.
func TestAbandonedGrantIsNotReleasedInLaterTerm(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		clock := &stallingClock{Clock: lease.NewSystemClock(), resume: make(chan struct{})}
		c := openClusterWith(t, 3, func(config *raftnet.Config) { config.Clock = clock })
		defer c.close()
		l := c.leader()
		others := c.others(l)
		transfer := func(from, to *member) {
			if err := raftnet.TransferTo(t.Context(), from.Node, to.id); err != nil || c.leader(from) != to {
				t.Errorf("the transfer to %s failed: %v", to.id, err)
			}
		}

		// Owner a waits for "k", and gives up while its acquire is still being replicated.
		deliver := c.net.hold(link{l.id, others[0].id}, link{l.id, others[1].id})
		a := l.poll("a", longPoll, noPriorWait)
		a.cancel()
		<-a.result

		// An unrelated acquire stalls the proposer, so the release will stay in the queue.
		clock.armed.Store(true)
		go func() { _, _ = l.do(acquire("x", "o", heldTTL)) }()
		synctest.Wait()
		if clock.armed.Swap(false) {
			t.Error("the proposer has not stalled")
		}
		deliver() // the grant is committed, and its release is queued
		synctest.Wait()

		// Owner a retries at another leader, and receives the grant at epoch 1.
		transfer(l, others[0])
		others[0].poll("a", longPoll, noPriorWait).granted(t, "a", 1)

		// The first leader is reelected, and its proposer resumes. The key must stay with a.
		transfer(others[0], l)
		close(clock.resume)
		if got, err := l.do(acquire("k", "b", heldTTL)); lease.CodeOf(err) != lease.CodeHeld {
			t.Errorf("acquire of a held key = epoch %d, %v; want a HeldError", got.Record.Epoch, err)
		}
	})
}
