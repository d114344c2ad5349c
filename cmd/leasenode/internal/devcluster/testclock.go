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

// testClock drives the nodes' test clocks. It writes the target time to each node's standard input,
// and the node acknowledges it on standard output once applied; see [ServeClock]. It is safe for
// concurrent use.
type testClock struct {
	serving sync.WaitGroup // followLoop of each node

	mu sync.Mutex
	// target is the latest requested time. It never decreases.
	target lease.Instant
	nodes  map[*clockedNode]struct{} // running nodes that accept targets
	// changed is closed, and replaced, when target or a node changes.
	changed chan struct{}
}

// clockedNode is one run of a node.
type clockedNode struct {
	reached lease.Instant // the latest target that it has applied
}

func newTestClock() *testClock {
	return &testClock{nodes: map[*clockedNode]struct{}{}, changed: make(chan struct{})}
}

// start starts the process of a node, connected to the clock.
func (t *testClock) start(command proccluster.Command) (*proccluster.Process, error) {
	theirIn, in, err := os.Pipe()
	if err != nil {
		return nil, fmt.Errorf("create a pipe to %s: %w", command.Name, err)
	}
	out, theirOut, err := os.Pipe()
	if err != nil {
		return nil, errors.Join(fmt.Errorf("create a pipe to %s: %w", command.Name, err), theirIn.Close(), in.Close())
	}
	command.Stdin = theirIn
	command.Stdout = theirOut
	p, err := proccluster.Start(command)
	_ = theirIn.Close() // the process has its own descriptors
	_ = theirOut.Close()
	if err != nil {
		return nil, errors.Join(err, in.Close(), out.Close())
	}

	t.serving.Go(func() {
		defer func() {
			_ = in.Close()
			_ = out.Close()
		}()
		t.followLoop(p, in, bufio.NewScanner(out))
	})
	return p, nil
}

// followLoop sends each new target to a node until its process exits.
func (t *testClock) followLoop(p *proccluster.Process, in io.Writer, results *bufio.Scanner) {
	n := &clockedNode{}
	defer t.update(func() { delete(t.nodes, n) })
	for results.Scan() { // the first line signals readiness
		ms, err := strconv.ParseInt(results.Text(), 10, 64)
		if err != nil {
			return // the node is exiting
		}
		t.update(func() {
			t.nodes[n] = struct{}{}
			n.reached = lease.InstantFromMillis(ms)
		})
		target, ok := t.next(p, n)
		if !ok {
			return
		}
		if _, err := fmt.Fprintln(in, target.Millis()); err != nil {
			return
		}
	}
}

// next waits for a target that n has not reached. It returns false if the process exits first.
func (t *testClock) next(p *proccluster.Process, n *clockedNode) (lease.Instant, bool) {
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

// advance moves the target to an instant if that is later, and returns it.
func (t *testClock) advance(to lease.Instant) (target lease.Instant, err error) {
	t.update(func() {
		target = max(t.target, to)
		stepTooLarge := t.target != 0 && target > t.target.Add(MaxAdvance)
		if stepTooLarge || target > lastInstant {
			err = fmt.Errorf("cannot advance the clock from %d ms to %d ms: the limits are %v per step and the year 2100",
				t.target.Millis(), target.Millis(), MaxAdvance)
			return
		}
		t.target = target
	})
	return target, err
}

// await waits until a node has applied the given time. The others get lagTimeout to follow, so that
// their reads and watches observe it too.
func (t *testClock) await(ctx context.Context, to lease.Instant) error {
	tooSlow := fmt.Errorf("no node has applied it within %v", advanceTimeout)
	ctx, cancel := context.WithTimeoutCause(ctx, advanceTimeout, tooSlow)
	defer cancel()
	var late <-chan time.Time
	for {
		some, all, changed := t.reached(to)
		if all {
			return nil
		}
		if some && late == nil {
			late = time.After(lagTimeout)
		}
		select {
		case <-changed:
		case <-late:
			return nil
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// reached reports whether some of the nodes, and whether all, have applied an instant, and returns
// a channel that is closed when that may have changed.
func (t *testClock) reached(to lease.Instant) (some, all bool, changed <-chan struct{}) {
	t.mu.Lock()
	defer t.mu.Unlock()
	all = len(t.nodes) > 0
	for n := range t.nodes {
		some = some || n.reached >= to
		all = all && n.reached >= to
	}
	return some, all, t.changed
}

// ServeClock is the node's side of the test clock. It reads one instant in ms per line, calls
// advance, and echoes the instant to out. It returns at EOF or when advance fails.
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
		if err := advance(ctx, lease.InstantFromMillis(ms)); err != nil {
			return fmt.Errorf("test clock: %w", err)
		}
		if _, err := fmt.Fprintln(out, ms); err != nil {
			return fmt.Errorf("test clock: %w", err)
		}
	}
	return nil // the parent has exited
}
