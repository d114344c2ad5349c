package watch

import (
	"context"
	"fmt"
	"time"

	"github.com/leasenode/leasenode/lease"
)

const (
	// catchUpTimeout is how long a watch waits for its node to reach the leader's index.
	catchUpTimeout = 10 * time.Second
	// A position that the leader has not reached either is refused after futureTries
	// questions to the leader, futurePause apart.
	futureTries = 5
	futurePause = 200 * time.Millisecond
)

// begin returns the index after which the events begin. It sends the listing, if the request
// asks for one.
func (w *watch) begin(ctx context.Context) (uint64, error) {
	if w.request.After != (lease.Position{}) {
		return w.request.After.Index, w.checkPosition(ctx)
	}
	latest, err := w.server.leaderIndex.do(ctx, w.node.LeaderIndex)
	if err != nil {
		return 0, err
	}
	if err := w.await(ctx, latest); err != nil {
		return 0, err
	}
	if w.request.Sync {
		return w.list(ctx)
	}
	w.start = w.events.Head()
	return w.start.Index, nil
}

// await waits until the event log has reached index.
func (w *watch) await(ctx context.Context, index uint64) error {
	ctx, cancel := context.WithTimeoutCause(ctx, catchUpTimeout, fmt.Errorf("node %q lags behind, at index %d of %d: %w", w.node.ID, w.events.Head().Index, index, lease.ErrUnavailable))
	defer cancel()
	return w.events.Await(ctx, index)
}

// checkPosition checks the position of the request, and waits until this node has reached it.
func (w *watch) checkPosition(ctx context.Context) error {
	after := w.request.After
	reject := func(problem, limit string) error {
		return &lease.InvalidError{Field: "after", Problem: problem, Limit: limit}
	}
	if id := w.node.Backend().ClusterID(); after.ClusterID != id {
		return reject(fmt.Sprintf("is of cluster %.80q", after.ClusterID), fmt.Sprintf("a position of this cluster, %q", id))
	}
	for try := 1; w.events.Head().Index < after.Index; try++ {
		latest, err := w.server.leaderIndex.do(ctx, w.node.LeaderIndex)
		switch {
		case err != nil:
			return err
		case after.Index <= latest:
			return w.await(ctx, after.Index)
		case try == futureTries:
			return reject(fmt.Sprintf("is index %d, which does not exist yet", after.Index), fmt.Sprintf("a position from a watch, at most %d now", latest))
		}
		pause, cancel := context.WithTimeout(ctx, futurePause)
		_ = w.events.Await(pause, after.Index) // the loop checks again
		cancel()
		if ctx.Err() != nil {
			return ctx.Err()
		}
	}
	return nil
}
