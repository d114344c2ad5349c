package raftnet

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/raftnet/internal/raftcompat"
)

// pendingReads are the reads that wait until the leadership is confirmed.
type pendingReads struct {
	// wake is signaled when a read is added or leadership changes.
	wake chan struct{}

	mu      sync.Mutex
	waiting []chan error
}

func newPendingReads() *pendingReads { return &pendingReads{wake: make(chan struct{}, 1)} }

func (rs *pendingReads) add() <-chan error {
	done := make(chan error, 1)
	rs.mu.Lock()
	rs.waiting = append(rs.waiting, done)
	rs.mu.Unlock()
	wakeup.Signal(rs.wake)
	return done
}

func (rs *pendingReads) takeAll() []chan error {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	taken := rs.waiting
	rs.waiting = nil
	return taken
}

// ConfirmLeadership verifies that this node was the leader at some point after the call began: a
// quorum has responded, in this node's opened term, to requests sent since then. Every mutation
// acknowledged before the call is then applied locally, so a local read is linearizable
// (ReadIndex). It returns [lease.ErrUnavailable] if this node is not the leader or ctx is done
// first.
//
// One round of heartbeats serves all calls that are waiting when it starts.
func (n *Node) ConfirmLeadership(ctx context.Context) error {
	if n.raft.State() != raft.Leader {
		return n.notLeader()
	}
	done := n.reads.add()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return fmt.Errorf("%w: ReadIndex was not confirmed in time: %w", lease.ErrUnavailable, context.Cause(ctx))
	case <-n.ctx.Done():
		return fmt.Errorf("this node is stopping: %w", lease.ErrUnavailable)
	}
}

// barrierRecheck is how often a round rechecks leadership while no responses arrive.
const barrierRecheck = 50 * time.Millisecond

// confirmLoop runs one round after another while reads wait.
func (n *Node) confirmLoop() {
	prompt := make(chan struct{}, 1)
	n.joined.Go(func() { n.heartbeatLoop(prompt) })
	for {
		select {
		case <-n.ctx.Done():
			return
		case <-n.reads.wake:
		}
		taken := n.reads.takeAll()
		if len(taken) == 0 {
			continue
		}
		err := n.runBarrier(prompt)
		for _, done := range taken {
			done <- err
		}
		wakeup.Signal(n.reads.wake) // for reads that were added meanwhile
	}
}

// runBarrier returns nil once a quorum has responded to requests sent after the call.
func (n *Node) runBarrier(prompt chan struct{}) error {
	timer := time.NewTicker(barrierRecheck)
	defer timer.Stop()
	var barrier raftcompat.ReadBarrier
	for {
		if n.raft.State() != raft.Leader {
			return n.notLeader()
		}
		l := n.current()
		switch {
		case l == nil: // leadershipLoop opens the term and signals reads.wake
			wakeup.Signal(n.reopenTerm)
		case l.term != barrier.Term: // first pass or new term: only later responses count
			barrier = n.raft.Acks.Barrier(l.term)
			wakeup.Signal(prompt)
			continue
		case n.raft.Acks.Confirmed(barrier, raft.ServerID(n.cfg.ID), n.voters()):
			n.cfg.Metrics.confirmed()
			return nil
		}
		select {
		case <-n.ctx.Done():
			return n.notLeader()
		case <-n.raft.Acks.Responded():
		case <-n.reads.wake:
		case <-timer.C:
		}
	}
}

func (n *Node) voters() []raft.ServerID {
	var voters []raft.ServerID
	for _, m := range n.Members() {
		if m.Voter {
			voters = append(voters, raft.ServerID(m.ID))
		}
	}
	return voters
}

// heartbeatLoop triggers immediate heartbeats by calling VerifyLeader, and ignores the result
// (RW03). Only one call is pending at a time, because raft's heartbeats block when they cannot
// deliver their result.
func (n *Node) heartbeatLoop(prompt <-chan struct{}) {
	for {
		select {
		case <-n.ctx.Done():
			return
		case <-prompt:
		}
		if len(n.Members()) > 1 {
			_ = n.await(n.ctx, n.raft.VerifyLeader())
		}
	}
}
