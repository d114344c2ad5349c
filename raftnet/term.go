package raftnet

import (
	"context"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// This file begins and ends this node's time as the leader, and keeps the cluster clock in the log current.
//
// A node that has just been elected may not have applied all entries of its predecessors. So it first "opens"
// its term: it commits one entry, and waits until that is applied. Only then does it serve requests.

const (
	// openRetry is how long a leader waits before it tries again to open its term.
	openRetry = 50 * time.Millisecond
	// enqueueTimeout limits how long raft can take to accept an entry.
	enqueueTimeout = time.Second
)

// leadershipLoop opens each term that this node leads, and cleans up when it loses leadership.
// raft's LeaderCh can drop values (RW25) but always fires after the last change, so the loop
// ignores the value and reads raft's state and term.
func (n *Node) leadershipLoop() {
	for {
		var again <-chan time.Time
		if n.raft.State() != raft.Leader {
			n.stepDown()
		} else if n.openedTerm() == nil {
			if err := n.openTerm(); err != nil && n.ctx.Err() == nil {
				n.cfg.Logger.Warn("failed to commit the term's opening entry",
					"term", n.raft.CurrentTerm(), "error", err)
				again = time.After(openRetry)
			}
		}

		select {
		case <-n.ctx.Done():
			return
		case <-n.raft.LeaderCh():
		case <-n.reopenTerm:
		case <-again:
		}
	}
}

// stepDown fails the requests that need a leader. It ends the acquires that wait for a key, and wakes the goroutines
// for writes (n.proposer) and reads (n.reads), which then fail their own. It is idempotent.
func (n *Node) stepDown() {
	n.waits.close(n.notLeader())
	if l := n.leadership.Swap(nil); l != nil {
		n.cfg.Logger.Info("lost leadership", "term", l.term)
	}
	wakeup.Signal(n.proposer.stateChanged)
	wakeup.Signal(n.reads.wake)
}

// openTerm commits the term's opening entry, and starts the cluster clock of the term.
//
// The clock reads base + (monotonic time - anchor). base is the cluster time of the opening entry, and anchor is the
// monotonic time at which the clock starts. The anchor must be read after the commit. If it were read before a commit
// that takes 100 ms, the clock would start 100 ms ahead, and leases could expire early.
func (n *Node) openTerm() error {
	entry := fsm.EncodeOpening(fsm.Opening{
		Wall:         n.cfg.Clock.Wall(),
		Settings:     n.cfg.Settings,
		EpochFloor:   n.cfg.EpochFloor,
		AwaitRestore: n.cfg.AwaitRestore,
	})
	future, err := n.applyEntry(entry)
	if err != nil {
		return err
	}

	ctx, cancel := context.WithCancel(n.ctx)
	defer cancel()
	if err := n.await(ctx, future); err != nil {
		return err
	}

	opened, ok := future.Response().(fsm.Opened)
	if !ok {
		return fmt.Errorf("the state machine returned %v", future.Response())
	}

	n.waits.close(n.notLeader()) // drop the waiters of an earlier term
	l := &leadership{term: opened.Term, base: opened.Now, anchor: n.cfg.Clock.Monotonic()}
	if n.cfg.TestClock {
		l = l.withFrozenClock()
	}

	n.leadership.Store(l)
	n.waits.open(opened.Term)
	n.cfg.Logger.Info("became leader", "term", opened.Term)
	wakeup.Signal(n.proposer.stateChanged)
	wakeup.Signal(n.reads.wake)
	return nil
}

// tickLoop commits the cluster clock every Tuning.Tick, unless another entry has done so. The next leader
// continues from the latest time in the log, so any time that is not committed would prolong all leases.
//
// On a leader, the loop must read the clock (n.Reading) at every tick, even if it commits nothing. Otherwise
// [runningClock] would mistake the gap between two readings for a pause of the process, and leave that time out.
func (n *Node) tickLoop() {
	timer := time.NewTimer(n.cfg.Tuning.Tick)
	defer timer.Stop()
	for {
		select {
		case <-n.ctx.Done():
			return
		case <-timer.C:
		}

		timer.Reset(n.cfg.Tuning.Tick)
		committedTime, latestExpiry := n.cfg.FSM.Clock()
		reading, isLeader := n.Reading()
		lag := reading.Sub(committedTime)
		switch {
		case !isLeader || committedTime >= latestExpiry:
			// Only a leader ticks, and only while something can still expire.
		case lag < n.cfg.Tuning.Tick && !n.cfg.TestClock:
			// Another entry has committed the clock recently.
			timer.Reset(n.cfg.Tuning.Tick - lag)
		default:
			ctx, cancel := context.WithTimeout(n.ctx, n.cfg.Tuning.Tick)
			if err := n.Tick(ctx); err != nil {
				n.cfg.Logger.Debug("tick", "error", err)
			}
			cancel()
		}
	}
}
