package raftnet

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/lease"
)

// advanceRecheck is how often [Node.AdvanceClock] looks for what other nodes have committed.
const advanceRecheck = 5 * time.Millisecond

// errClockRuns is the answer of a node without a test clock.
var errClockRuns = errors.New("the cluster clock follows real time and cannot be moved")

// AdvanceClock moves the cluster clock to an instant. All nodes need a [Config.TestClock]. It
// returns nil when this node has applied an entry of that time or later: from then on every
// decision of the cluster is made at that time or later, whoever leads.
//
// Call it on all nodes: the leader commits the time, and the others wait for it. If the leader
// changes meanwhile, the next one commits it. It can be repeated, since the instant is absolute;
// one that has passed changes nothing. It fails when ctx ends or this node stops, and the clock
// may be moved all the same.
func (n *Node) AdvanceClock(ctx context.Context, to lease.Instant) error {
	if !n.cfg.TestClock {
		return errClockRuns
	}
	var failed error
	for {
		if l := n.current(); l != nil && n.clockBefore(to) {
			n.moveClock(l, to)
			// Followers learn that an entry is committed with the next one, or some 50 ms later.
			failed = errors.Join(n.Tick(ctx), n.Tick(ctx))
		}
		if !n.clockBefore(to) {
			return nil
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("move the cluster clock to %d ms: %w", to.Millis(), errors.Join(context.Cause(ctx), failed))
		case <-n.ctx.Done():
			return fmt.Errorf("move the cluster clock to %d ms: this node is stopping: %w", to.Millis(), lease.ErrOutcomeUnknown)
		case <-time.After(advanceRecheck):
		}
	}
}

// clockBefore reports whether the clock in the log, as this node has it, is before an instant.
func (n *Node) clockBefore(to lease.Instant) bool {
	now, _ := n.cfg.FSM.Clock()
	return now < to
}

// moveClock sets the reading of the leadership l to an instant, if l still is this node's and has
// not passed it, and wakes what waits for the cluster clock.
func (n *Node) moveClock(l *leadership, to lease.Instant) {
	if l.base >= to || !n.leadership.CompareAndSwap(l, &leadership{term: l.term, base: to, still: true}) {
		return
	}
	wakeup.Signal(n.waits.wake)
	wakeup.Signal(n.clockAdvanced)
}

// stopped returns l with a clock that stands still. It is set to a whole millisecond, as instants
// have on the wire, so that clients can compute the instants that they move it to.
func (l *leadership) stopped() *leadership {
	whole := lease.InstantFromMillis(l.base.Millis())
	if whole < l.base {
		whole = whole.Add(time.Millisecond)
	}
	return &leadership{term: l.term, base: whole, still: true}
}
