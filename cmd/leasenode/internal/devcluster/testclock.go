package devcluster

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/leasenode/leasenode/internal/base/proccluster"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

const (
	// MaxAdvance is the largest single step of the test clock.
	MaxAdvance = 366 * 24 * time.Hour
	// advanceTimeout is how long nodes may take to move the clock.
	advanceTimeout = 30 * time.Second
	// lagTimeout is how long to wait for the other nodes after the first has advanced.
	lagTimeout = 500 * time.Millisecond
	// lastInstant is in the year 2100, well within the range of the log format.
	lastInstant = lease.Instant(4_102_444_800 * time.Second)
)

// testClock drives the clock of a cluster that was started with --test-clock, in which time passes only on
// request. It is safe for concurrent use.
//
// [testClock.advance] sets the target time, and [testClock.await] waits until the nodes have reached it. For each node,
// followLoop exchanges lines with [ServeClock] over the node's standard input and output. A line is a time in ms:
//
//	node: 0     It is ready.
//	dev:  5000  This is the new target.
//	node: 5000  It has applied the target, and is ready for the next.
type testClock struct {
	serving sync.WaitGroup // followLoop of each node

	mu sync.Mutex
	// target is the latest requested time. It never decreases.
	target lease.Instant
	nodes  map[*clockedNode]struct{} // running nodes that accept targets
	// changed is closed, and replaced, when target or a node changes.
	changed chan struct{}
}

// clockedNode is what the clock knows about one process of a node.
type clockedNode struct {
	reached lease.Instant // the latest target that it has applied
}

func newTestClock() *testClock {
	return &testClock{nodes: map[*clockedNode]struct{}{}, changed: make(chan struct{})}
}

// start starts the process of a node, connected to the clock.
func (t *testClock) start(command proccluster.Command) (*proccluster.Process, error) {
	nodeStdin, toNode, err := os.Pipe()
	if err != nil {
		return nil, fmt.Errorf("create a pipe to %s: %w", command.Name, err)
	}
	fromNode, nodeStdout, err := os.Pipe()
	if err != nil {
		return nil, errors.Join(fmt.Errorf("create a pipe to %s: %w", command.Name, err), nodeStdin.Close(), toNode.Close())
	}
	command.Stdin = nodeStdin
	command.Stdout = nodeStdout
	p, err := proccluster.Start(command)
	_ = nodeStdin.Close() // the process has its own descriptors
	_ = nodeStdout.Close()
	if err != nil {
		return nil, errors.Join(err, toNode.Close(), fromNode.Close())
	}

	t.serving.Go(func() {
		defer func() {
			_ = toNode.Close()
			_ = fromNode.Close()
		}()
		t.followLoop(p, toNode, bufio.NewScanner(fromNode))
	})
	return p, nil
}

// followLoop sends each new target to a node until its process exits.
func (t *testClock) followLoop(p *proccluster.Process, toNode io.Writer, fromNode *bufio.Scanner) {
	n := &clockedNode{}
	defer t.update(func() { delete(t.nodes, n) })
	for fromNode.Scan() { // the first line signals readiness
		ms, err := strconv.ParseInt(fromNode.Text(), 10, 64)
		if err != nil {
			return // the node is exiting
		}
		t.update(func() {
			t.nodes[n] = struct{}{}
			n.reached = protocol.InstantFromMillis(ms)
		})
		target, ok := t.awaitNextTarget(p, n)
		if !ok {
			return
		}
		if _, err := fmt.Fprintln(toNode, target.Millis()); err != nil {
			return
		}
	}
}

// awaitNextTarget waits for a target that n has not reached. It returns false if the process exits first.
func (t *testClock) awaitNextTarget(p *proccluster.Process, n *clockedNode) (lease.Instant, bool) {
	for {
		t.mu.Lock()
		target, changed := t.target, t.changed
		t.mu.Unlock()
		if target > n.reached {
			return target, true
		}
		select {
		case <-changed:
		case <-p.Done():
			return 0, false
		}
	}
}

// update applies change under the lock and wakes all waiters.
func (t *testClock) update(change func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	change()
	close(t.changed)
	t.changed = make(chan struct{})
}

// advance raises the target to instant, and returns the target. An earlier time leaves it unchanged.
func (t *testClock) advance(instant lease.Instant) (target lease.Instant, err error) {
	t.update(func() {
		target = max(t.target, instant)
		isFirst := t.target == 0 // the first call jumps from 0 to the cluster's current time, even beyond MaxAdvance
		stepTooLarge := !isFirst && target > t.target.Add(MaxAdvance)
		if stepTooLarge || target > lastInstant {
			err = fmt.Errorf("cannot advance the clock from %d ms to %d ms: the limits are %v per step and the year 2100",
				t.target.Millis(), target.Millis(), MaxAdvance)
			return
		}
		t.target = target
	})
	return target, err
}

// await waits until all nodes have applied the given time, so that a read at any node observes it. One node
// suffices to show that the cluster clock has moved, so after the first, it waits at most lagTimeout for the
// others.
func (t *testClock) await(ctx context.Context, instant lease.Instant) error {
	tooSlow := fmt.Errorf("no node has applied it within %v", advanceTimeout)
	ctx, cancel := context.WithTimeoutCause(ctx, advanceTimeout, tooSlow)
	defer cancel()
	var lagExpired <-chan time.Time
	for {
		some, all, changed := t.progressToward(instant)
		if all {
			return nil
		}
		if some && lagExpired == nil {
			lagExpired = time.After(lagTimeout)
		}
		select {
		case <-changed:
		case <-lagExpired:
			return nil
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// progressToward reports whether some of the nodes, and whether all, have applied an instant, and returns
// a channel that is closed when that may have changed.
func (t *testClock) progressToward(instant lease.Instant) (some, all bool, changed <-chan struct{}) {
	t.mu.Lock()
	defer t.mu.Unlock()
	all = len(t.nodes) > 0
	for n := range t.nodes {
		some = some || n.reached >= instant
		all = all && n.reached >= instant
	}
	return some, all, t.changed
}

// ServeClock is the node's side of the test clock. It reads one instant in ms per line, calls advance(), and echoes the
// instant to out. It returns at EOF or when advance() fails.
func ServeClock(
	ctx context.Context,
	in io.Reader,
	out io.Writer,
	advance func(context.Context, lease.Instant) error,
) error {
	if _, err := fmt.Fprintln(out, 0); err != nil {
		return fmt.Errorf("test clock: %w", err)
	}
	lines := bufio.NewScanner(in)
	for lines.Scan() {
		ms, err := strconv.ParseInt(strings.TrimSpace(lines.Text()), 10, 64)
		if err != nil {
			return fmt.Errorf("test clock: %w", err)
		}
		if err := advance(ctx, protocol.InstantFromMillis(ms)); err != nil {
			return fmt.Errorf("test clock: %w", err)
		}
		if _, err := fmt.Fprintln(out, ms); err != nil {
			return fmt.Errorf("test clock: %w", err)
		}
	}
	return nil // the parent has exited
}
