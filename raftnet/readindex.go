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

// leadershipRecheck is how often a round rechecks leadership while no responses arrive.
const leadershipRecheck = 50 * time.Millisecond

// run performs one round after another while reads wait.
func (r *readIndex) run() {
	heartbeatsDue := make(chan struct{}, 1)
	r.wg.Go(func() { r.heartbeatLoop(heartbeatsDue) })
	for {
		select {
		case <-r.ctx.Done():
			return
		case <-r.wake:
		}
		reads := r.takeAll()
		if len(reads) == 0 {
			continue
		}
		err := r.runRound(heartbeatsDue)
		for _, done := range reads {
			done <- err
		}
		wakeup.Signal(r.wake) // for reads that were added meanwhile
	}
}

// runRound returns nil once a quorum has confirmed that this node is the leader:
//
//  1. It sets a "barrier", which marks the requests that raft has sent so far.
//  2. It signals heartbeatsDue, so that heartbeatLoop makes raft send new requests.
//  3. It waits until a quorum has responded to requests that were sent after the barrier.
//
// If this node is elected again meanwhile, the round starts over in the new term.
func (r *readIndex) runRound(heartbeatsDue chan struct{}) error {
	recheck := time.NewTicker(leadershipRecheck)
	defer recheck.Stop()
	var barrier raftcompat.ReadBarrier
	for {
		if r.raft.State() != raft.Leader {
			return r.notLeader()
		}
		leading := r.openedTerm()
		switch {
		case leading == nil:
			// A new leader serves nothing until it has "opened" its term by applying a first entry. Ask leadershipLoop
			// to commit that entry. It signals r.wake afterward.
			wakeup.Signal(r.reopenTerm)
		case barrier.Term != leading.term: // there is no barrier for this term yet
			barrier = r.raft.Acks.Barrier(leading.term)
			wakeup.Signal(heartbeatsDue)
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
		case <-recheck.C:
		}
	}
}

// heartbeatLoop makes raft send heartbeats whenever due is signaled.
//
// It calls VerifyLeader for that, but ignores the result, which also counts responses to older requests (RW03). Only
// one call is pending at a time, because raft's heartbeats block when they cannot deliver their result.
func (r *readIndex) heartbeatLoop(due <-chan struct{}) {
	for {
		select {
		case <-r.ctx.Done():
			return
		case <-due:
		}
		if len(r.Members()) > 1 {
			_ = r.await(r.ctx, r.raft.VerifyLeader())
		}
	}
}
