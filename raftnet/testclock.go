package raftnet

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// This file implements [Config.TestClock], with which a test can expire leases without waiting. The leader's cluster
// clock is then frozen at the instant leadership.base. To advance it, the leader replaces that value and commits a
// tick, a log entry with only the time, which carries it to all nodes.

// advanceRecheck is the polling interval of [Node.AdvanceClock].
const advanceRecheck = 5 * time.Millisecond

// errClockRuns is returned by a node without a test clock.
var errClockRuns = errors.New("cannot advance the cluster clock: it follows real time")

// AdvanceClock advances the cluster clock to an instant. All nodes need [Config.TestClock]. It
// returns nil once this node has applied an entry stamped at or after that instant; no later
// decision, under any leader, uses an earlier time.
//
// Call it on every node: the current leader commits the time and the others wait for it. It is
// idempotent, and an instant in the past has no effect. It fails if ctx is done or the node stops,
// in which case the clock may still advance.
func (n *Node) AdvanceClock(ctx context.Context, to lease.Instant) error {
	if !n.cfg.TestClock {
		return errClockRuns
	}
	var lastTickErr error
	for {
		if l := n.openedTerm(); l != nil && n.clockBefore(to) {
			n.moveClock(l, to)
			// Tick twice, because the second entry tells the followers that the first is committed.
			// Otherwise they would learn that some 50 ms later.
			lastTickErr = errors.Join(n.Tick(ctx), n.Tick(ctx))
		}
		if !n.clockBefore(to) {
			return nil
		}

		select {
		case <-ctx.Done():
			return fmt.Errorf("advance the cluster clock to %d ms: %w",
				to.Millis(), errors.Join(context.Cause(ctx), lastTickErr))
		case <-n.ctx.Done():
			return fmt.Errorf("advance the cluster clock to %d ms: this node is stopping: %w",
				to.Millis(), lease.ErrOutcomeUnknown)
		case <-time.After(advanceRecheck):
		}
	}
}

// clockBefore reports whether the last applied cluster time is before the given instant.
func (n *Node) clockBefore(to lease.Instant) bool {
	now, _ := n.cfg.FSM.Clock()
	return now < to
}

// moveClock advances the clock of l if l is still current. It wakes the loops that grant expired keys to waiters and
// retire idle keys.
func (n *Node) moveClock(l *leadership, to lease.Instant) {
	if l.base >= to {
		return
	}
	advanced := &leadership{term: l.term, base: to, frozen: true}
	if swapped := n.leadership.CompareAndSwap(l, advanced); !swapped {
		return
	}
	wakeup.Signal(n.waits.recheck)
	wakeup.Signal(n.retirer.clockAdvanced)
}

// withFrozenClock returns l with a frozen clock, rounded up to the millisecond precision of the wire format
// so that clients can compute exact instants.
func (l *leadership) withFrozenClock() *leadership {
	whole := protocol.InstantFromMillis(l.base.Millis())
	if whole < l.base {
		whole = whole.Add(time.Millisecond)
	}
	return &leadership{term: l.term, base: whole, frozen: true}
}
