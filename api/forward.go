package api

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/api/wire"
	"github.com/leasenode/leasenode/lease"
)

// forward sends c to the leader, once, and returns its answer unchanged.
func forward[Request, Response any](ctx context.Context, s *leaseServer, c routedCall[Request, Response], leaderID string) (Response, error) {
	var none Response
	conn, err := s.node.Peers.Conn(leaderID)
	if err != nil {
		return none, fmt.Errorf("%s: node %q cannot reach the leader %q: %w (%w)", c.operation, s.node.ID, leaderID, lease.ErrUnavailable, err)
	}
	ctx, cancel := reserveReplyTime(ctx)
	defer cancel()
	ctx, release := s.forwarded.whileLeading(ctx, leaderID)
	defer release()
	response, err := c.remote(leasepb.NewLeaseServiceClient(conn), ctx, c.request)
	var changed *leaderChangedError
	switch {
	case err == nil:
		return response, nil
	case wire.Answered(err):
		return none, err
	case errors.As(context.Cause(ctx), &changed):
		return none, fmt.Errorf("%s: node %q forwarded it to the leader %q, but %w: %w", c.operation, s.node.ID, leaderID, changed, wire.FromCall(err, c.effect))
	default:
		return none, fmt.Errorf("%s: node %q forwarded it to the leader %q: %w", c.operation, s.node.ID, leaderID, wire.FromCall(err, c.effect))
	}
}

// replyReserve is the time for the answer to travel back to the client.
const replyReserve = 50 * time.Millisecond

// reserveReplyTime returns a context that ends a little before ctx, so that the client gets an
// answer before its own deadline.
func reserveReplyTime(ctx context.Context) (context.Context, context.CancelFunc) {
	deadline, ok := ctx.Deadline()
	if !ok {
		return context.WithCancel(ctx)
	}
	return context.WithDeadline(ctx, deadline.Add(-min(replyReserve, time.Until(deadline)/10)))
}

// leaderCheckInterval is how often a node checks that calls were forwarded to the present
// leader. Most calls are over before the first check.
const leaderCheckInterval = 25 * time.Millisecond

// leaderChangedError ends the calls that were forwarded to a previous leader.
type leaderChangedError struct{ to string }

func (e *leaderChangedError) Error() string { return fmt.Sprintf("the leader is now %q", e.to) }

// forwardedCalls are the calls that this node has forwarded and that are not answered yet.
// While there are any, one goroutine checks for a new leader: a leader that was cut off would
// keep them until their deadlines.
type forwardedCalls struct {
	leader func() string // the id; empty if none is known

	mu    sync.Mutex
	calls map[*forwardedCall]struct{}
	// start starts the goroutine at the first check, so that short calls need none.
	start *time.Timer
	// stop ends the goroutine, which closes done; nil without calls.
	stop, done chan struct{}
}

// forwardedCall is a call that was forwarded to the node with the id leader.
type forwardedCall struct {
	leader string
	cancel context.CancelCauseFunc
}

func newForwardedCalls(leader func() string) *forwardedCalls {
	return &forwardedCalls{leader: leader, calls: map[*forwardedCall]struct{}{}}
}

// whileLeading returns a context that ends with a [*leaderChangedError] when this node knows
// another leader than id. The caller has to call release.
func (f *forwardedCalls) whileLeading(ctx context.Context, id string) (_ context.Context, release func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	c := &forwardedCall{id, cancel}
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.calls) == 0 {
		stop, done := make(chan struct{}), make(chan struct{})
		f.stop, f.done = stop, done
		f.start = time.AfterFunc(leaderCheckInterval, func() { f.checkLoop(stop, done) })
	}
	f.calls[c] = struct{}{}
	return ctx, func() {
		cancel(nil)
		if done := f.remove(c); done != nil {
			<-done
		}
	}
}

// remove removes c. With the last call it stops the goroutine, and returns the channel that the
// goroutine closes when it has ended; nil if it has not started.
func (f *forwardedCalls) remove(c *forwardedCall) (done chan struct{}) {
	f.mu.Lock()
	defer f.mu.Unlock()
	delete(f.calls, c)
	if len(f.calls) > 0 || f.start.Stop() {
		return nil
	}
	close(f.stop)
	return f.done
}

func (f *forwardedCalls) checkLoop(stop, done chan struct{}) {
	defer close(done)
	ticker := time.NewTicker(leaderCheckInterval)
	defer ticker.Stop()
	for {
		if now := f.leader(); now != "" {
			f.cancelOthers(now)
		}
		select {
		case <-stop:
			return
		case <-ticker.C:
		}
	}
}

// cancelOthers cancels the calls that were forwarded to another node than now.
func (f *forwardedCalls) cancelOthers(now string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for c := range f.calls {
		if c.leader != now {
			c.cancel(&leaderChangedError{to: now})
		}
	}
}
