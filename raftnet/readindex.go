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

// readIndex confirms that this node is still the leader, before it serves a read from its local state. A leader
// that was deposed without noticing would return stale data.
//
// It works in rounds. A round takes all waiting reads, prompts raft to send heartbeats, and ends when a quorum
// has responded. A read that arrives during a round waits for the next one, because only responses to requests
// that were sent after the read prove that this node was still the leader.
type readIndex struct {
	*replica
	// wake is signaled when a read is added or leadership changes.
	wake chan struct{}

	mu      sync.Mutex
	waiting []chan error
}

func (r *readIndex) add() <-chan error {
	done := make(chan error, 1)
	r.mu.Lock()
	r.waiting = append(r.waiting, done)
	r.mu.Unlock()
	wakeup.Signal(r.wake)
	return done
}

func (r *readIndex) takeAll() []chan error {
	r.mu.Lock()
	defer r.mu.Unlock()
	taken := r.waiting
	r.waiting = nil
	return taken
}

// confirm implements [Node.ConfirmLeadership].
func (r *readIndex) confirm(ctx context.Context) error {
	if r.raft.State() != raft.Leader {
		return r.notLeader()
	}
	done := r.add()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return fmt.Errorf("%w: ReadIndex was not confirmed in time: %w", lease.ErrUnavailable, context.Cause(ctx))
	case <-r.ctx.Done():
		return fmt.Errorf("this node is stopping: %w", lease.ErrUnavailable)
	}
}

// barrierRecheck is how often a round rechecks leadership while no responses arrive.
const barrierRecheck = 50 * time.Millisecond

// run performs one round after another while reads wait.
func (r *readIndex) run() {
	prompt := make(chan struct{}, 1)
	r.wg.Go(func() { r.heartbeatLoop(prompt) })
	for {
		select {
		case <-r.ctx.Done():
			return
		case <-r.wake:
		}
		taken := r.takeAll()
		if len(taken) == 0 {
			continue
		}
		err := r.runBarrier(prompt)
		for _, done := range taken {
			done <- err
		}
		wakeup.Signal(r.wake) // for reads that were added meanwhile
	}
}

// runBarrier performs one round:
//
//  1. It sets a "barrier", which marks the requests that raft has sent so far.
//  2. It signals prompt, so that heartbeatLoop makes raft send new requests.
//  3. It returns nil once a quorum has responded to requests that were sent after the barrier.
func (r *readIndex) runBarrier(prompt chan struct{}) error {
	timer := time.NewTicker(barrierRecheck)
	defer timer.Stop()
	var barrier raftcompat.ReadBarrier
	for {
		if r.raft.State() != raft.Leader {
			return r.notLeader()
		}
		l := r.openedTerm()
		switch {
		case l == nil:
			// A new leader serves nothing until the first entry of its term is applied. Ask leadershipLoop to commit
			// that entry. It signals r.wake afterward.
			wakeup.Signal(r.reopenTerm)
		case l.term != barrier.Term: // first pass or new term: only later responses count
			barrier = r.raft.Acks.Barrier(l.term)
			wakeup.Signal(prompt)
			continue
		case r.raft.Acks.Confirmed(barrier, raft.ServerID(r.cfg.ID), r.voters()):
			r.cfg.Metrics.confirmed()
			return nil
		}

		select {
		case <-r.ctx.Done():
			return r.notLeader()
		case <-r.raft.Acks.Responded():
		case <-r.wake:
		case <-timer.C:
		}
	}
}

// heartbeatLoop makes raft send heartbeats whenever prompt is signaled. It calls VerifyLeader for that, but
// ignores the result, which also counts responses to older requests (RW03). Only one call is pending at a time,
// because raft's heartbeats block when they cannot deliver their result.
func (r *readIndex) heartbeatLoop(prompt <-chan struct{}) {
	for {
		select {
		case <-r.ctx.Done():
			return
		case <-prompt:
		}
		if len(r.Members()) > 1 {
			_ = r.await(r.ctx, r.raft.VerifyLeader())
		}
	}
}
