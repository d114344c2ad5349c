package client_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/leasenode/leasenode/api/wire"
	"github.com/leasenode/leasenode/internal/bubble"
	"github.com/leasenode/leasenode/lease"
)

// grantUnheard has node grant the first call and lose the answer. It is unavailable to later calls
// for the time of outage.
func grantUnheard(node *backend, outage time.Duration) {
	end := time.Now().Add(outage)
	node.fault = func(_ context.Context, n int, serve serveCall) (any, error) {
		switch {
		case n == 1:
			_, _ = serve()
			return nil, wire.StatusOf(lease.ErrOutcomeUnknown, wire.Leader{}).Err()
		case time.Now().Before(end):
			return nil, wire.StatusOf(lease.ErrUnavailable, wire.Leader{}).Err()
		}
		return serve()
	}
}

// The last call of a wait is a retry of its polls: that it is not served does not undo their grant.
func TestAWaitThatMayHaveBeenGrantedIsNotCalledUndone(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		nodes, c := startInBubble(t, 1, liveStore(t))
		grantUnheard(nodes[0], time.Hour)
		_, err := c.Acquire(within(t, 2*time.Second), lease.AcquireRequest{Key: "free", Owner: "o", TTL: time.Minute, Wait: time.Second})
		if !errors.Is(err, lease.ErrOutcomeUnknown) || errors.Is(err, lease.ErrUnavailable) {
			t.Errorf("the key is granted, and the error is %v", err)
		}
	})
}

func TestAWaitWhoseGrantHasEndedUnheardAsksAgain(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		nodes, c := startInBubble(t, 1, liveStore(t))
		grantUnheard(nodes[0], 2*time.Second)
		answer := acquired(t, c, lease.AcquireRequest{Key: "free", Owner: "o", TTL: time.Second, Wait: time.Second})
		if answer.Record.Epoch != 2 {
			t.Errorf("granted at epoch %d, want 2", answer.Record.Epoch)
		}
	})
}
