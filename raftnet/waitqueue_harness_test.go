package raftnet_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

// These helpers test the wait queue of one key, "k". A typical test starts with withHeldKey, lets some owners
// poll, releases the key, and checks who is granted the next epoch.

const (
	heldTTL = 40 * time.Second
	// longPoll is the longest poll that a client sends for that TTL.
	longPoll = heldTTL / 4
	// noPriorWait is what a client reports as its waiting time in its first poll.
	noPriorWait time.Duration = 0
)

// pollResult is the result of a poll.
type pollResult struct {
	lease.Result
	err error
}

// waiting is a poll in progress.
type waiting struct {
	result chan pollResult
	cancel context.CancelFunc
}

// poll starts a poll of owner for the key k, which stays open for up to wait. It returns when the node has
// handled the poll as far as it can without time passing.
//
// The request ID is the owner's name, so all polls of one owner belong to one waiter. waited is how long the
// client claims to have waited before: a larger value means a newer poll, and a better position for a new
// waiter.
func (m *member) poll(owner string, wait, waited time.Duration) waiting {
	ctx, cancel := context.WithCancel(context.Background())
	w := waiting{result: make(chan pollResult, 1), cancel: cancel}
	mutation := protocol.MutationOf(lease.AcquireRequest{Key: "k", Owner: owner, TTL: heldTTL, RequestID: owner})
	go func() {
		result, err := m.Wait(ctx, protocol.Poll{Mutation: mutation, Wait: wait, Waited: waited})
		w.result <- pollResult{result, err}
	}()
	synctest.Wait()
	return w
}

// pending fails the test if the poll has returned.
func (w waiting) pending(t *testing.T, who string) {
	t.Helper()
	synctest.Wait()
	select {
	case got := <-w.result:
		t.Errorf("%s: poll returned epoch %d of %q, %v; want it pending", who, got.Record.Epoch, got.Record.Owner, got.err)
	default:
	}
}

// granted waits for the grant of this epoch.
func (w waiting) granted(t *testing.T, who string, epoch uint64) lease.Result {
	t.Helper()
	got := <-w.result
	if got.err != nil || got.Record.Epoch != epoch || got.Record.Owner != who {
		t.Errorf("%s: Wait() = epoch %[3]d of %[4]q, %[5]v; want epoch %[2]d", who, epoch, got.Record.Epoch, got.Record.Owner, got.err)
	}
	return got.Result
}

// wantPosition waits for a HeldError with this position in the queue.
func (w waiting) wantPosition(t *testing.T, who string, position int) {
	t.Helper()
	got := <-w.result
	var held *lease.HeldError
	if !errors.As(got.err, &held) || held.QueuePosition != position {
		t.Errorf("%s: Wait() = %+[3]v, %[4]v; want a HeldError with position %[2]d", who, position, got.Result, got.err)
	}
}

// release returns the release of k by its owner at that epoch.
func release(owner string, epoch uint64) protocol.Mutation {
	return protocol.MutationOf(lease.ReleaseRequest{Key: "k", Owner: owner, Epoch: epoch})
}

// history returns what happened to k, as log index, operation, owner and epoch: "7 acquire a 1".
func (m *member) history(t *testing.T) []string {
	t.Helper()
	view, err := m.fsm.History(query.History{Key: "k", Limit: 1000, MaxBytes: 1 << 20})
	require.NoError(t, err)
	var lines []string
	for _, e := range view.Entries {
		lines = append(lines, fmt.Sprintf("%d %v %s %d", e.Index, e.Op, e.Owner, e.Epoch))
	}
	return lines
}

// withHeldKey runs test on a cluster of n nodes in which the owner "holder" has k at epoch 1. l
// is the leader.
func withHeldKey(t *testing.T, n int, test func(t *testing.T, c *cluster, l *member)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		c := openCluster(t, n)
		defer c.close()
		l := c.leader()
		l.mustDo(t, acquire("k", "holder", heldTTL))
		test(t, c, l)
	})
}

func (m *member) mustDo(t *testing.T, mutation protocol.Mutation) lease.Result {
	t.Helper()
	result, err := m.do(mutation)
	if err != nil {
		t.Fatalf("Propose(%v) = %v, want nil", mutation.Op, err)
	}
	return result
}
