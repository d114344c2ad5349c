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
	// A position beyond the leader's index is rejected after futureAttempts queries, futureBackoff
	// apart.
	futureAttempts = 5
	futureBackoff  = 200 * time.Millisecond
)

// begin returns the log index after which the watch's events start. There are three kinds of request:
//
//   - One with a position (After) resumes there.
//   - One with Sync first gets a listing, and continues from the index of that listing.
//   - Any other starts at the present, which begin also stores in w.start for the first message.
//
// For the last two, this node first catches up with the leader, so that the watch does not start in the past.
func (w *watch) begin(ctx context.Context) (uint64, error) {
	if w.isResumed() {
		return w.request.After.Index, w.checkPosition(ctx)
	}
	leaderIndex, err := w.server.leaderIndex.do(ctx, w.node.LeaderIndex)
	if err != nil {
		return 0, err
	}

	if err := w.await(ctx, leaderIndex); err != nil {
		return 0, err
	}
	if w.request.Sync {
		return w.list(ctx)
	}
	w.start = w.eventLog.Head()
	return w.start.Index, nil
}

// await waits until the event log has reached index.
func (w *watch) await(ctx context.Context, index uint64) error {
	laggingErr := fmt.Errorf("node %q is lagging, at index %d of %d: %w",
		w.node.ID, w.eventLog.Head().Index, index, lease.ErrUnavailable)
	ctx, cancel := context.WithTimeoutCause(ctx, catchUpTimeout, laggingErr)
	defer cancel()
	return w.eventLog.Await(ctx, index)
}

// checkPosition checks the position of the request, and waits until this node has reached it.
func (w *watch) checkPosition(ctx context.Context) error {
	after := w.request.After
	reject := func(problem, limit string) error {
		return &lease.InvalidError{Field: "after", Problem: problem, Limit: limit}
	}
	if id := w.node.Backend().ClusterID(); after.ClusterID != id {
		return reject(
			fmt.Sprintf("belongs to cluster %.80q", after.ClusterID),
			fmt.Sprintf("a position of this cluster, %q", id),
		)
	}

	// If the position is ahead of this node, either the node lags or the position does not exist. The leader's
	// index shows which. The leader is asked several times, because the position may come from a follower that
	// has applied an entry slightly before the leader.
	for attempt := 1; w.eventLog.Head().Index < after.Index; attempt++ {
		leaderIndex, err := w.server.leaderIndex.do(ctx, w.node.LeaderIndex)
		switch {
		case err != nil:
			return err
		case after.Index <= leaderIndex:
			return w.await(ctx, after.Index)
		case attempt == futureAttempts:
			return reject(
				fmt.Sprintf("is index %d, which does not exist yet", after.Index),
				fmt.Sprintf("a position from a watch, at most %d now", leaderIndex),
			)
		}

		backoff, cancel := context.WithTimeout(ctx, futureBackoff)
		_ = w.eventLog.Await(backoff, after.Index) // the loop checks again
		cancel()
		if ctx.Err() != nil {
			return ctx.Err()
		}
	}
	return nil
}
