package client_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// If the response to an attempt is lost, the attempt may have been applied. The call must then report an unknown
// outcome, even if a retry is rejected. Several tests use an Acquire with Wait, which sends a series of "polls":
// requests that stay in the key's queue for a limited time.
//
// The nodes are the fakes of backend_test.go. A node's fault function intercepts each call: it gets the call's number,
// from 1, and serve, which applies the call. errReset simulates a lost response. In a liveStore, the key "k" is held
// until releaseFirst is called, and all others are free.

// grantAndLoseResponse makes node apply the first call, drop its response, and then be unavailable
// for outage.
func grantAndLoseResponse(node *backend, outage time.Duration) {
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

// A wait that times out ends with one ordinary acquire. If that fails too, the first poll may still have been
// granted.
func TestWaitOutcomeStaysUnknownAfterLostGrant(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes, c := startInBubble(t, 1, liveStore(t))
		grantAndLoseResponse(nodes[0], time.Hour)
		_, err := c.Acquire(timeoutContext(t, 2*time.Second), lease.AcquireRequest{Key: "free", Owner: "o", TTL: time.Minute, Wait: time.Second})
		if !errors.Is(err, lease.ErrOutcomeUnknown) || errors.Is(err, lease.ErrUnavailable) {
			t.Errorf("Acquire = %v, want only ErrOutcomeUnknown", err)
		}
	})
}

// The response with epoch 1 is lost, and that lease expires during the outage. The acquire must get a new grant.
func TestWaitRetriesAfterLostGrantExpires(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes, c := startInBubble(t, 1, liveStore(t))
		grantAndLoseResponse(nodes[0], 2*time.Second)
		result := mustAcquire(t, c, lease.AcquireRequest{Key: "free", Owner: "o", TTL: time.Second, Wait: time.Second})
		if result.Record.Epoch != 2 {
			t.Errorf("granted at epoch %d, want 2", result.Record.Epoch)
		}
	})
}

// rejectAfterLoss makes node drop its first response and reject all later calls.
func rejectAfterLoss(node *backend, rejection error) {
	node.fault = func(_ context.Context, n int, _ serveCall) (any, error) {
		if n == 1 {
			return nil, errReset
		}
		return nil, wire.StatusOf(rejection, wire.Leader{}).Err()
	}
}

// An overloaded node loses a response, and then rejects the retry. A mutation must report an unknown outcome, and a
// read the rejection. operations has a call of each kind, by name.
func TestLoadSheddingLeavesOutcomeUnknown(t *testing.T) {
	full := &lease.ExhaustedError{Resource: "calls", Limit: 1}
	for name := range operations(nil) {
		synctest.Test(t, func(t *testing.T) {
			nodes, c := startInBubble(t, 1, liveStore(t))
			rejectAfterLoss(nodes[0], full)
			want := lease.CodeOutcomeUnknown
			if isRead(name) {
				want = lease.CodeExhausted
			}
			if err := operations(c)[name](timeoutContext(t, long)); lease.CodeOf(err) != want || !strings.Contains(err.Error(), full.Error()) {
				t.Errorf("%s: got %v, want %s and the rejection", name, err, want)
			}
		})
	}
}

func TestWaitForbiddenAfterLostResponseIsUnknown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes, c := startInBubble(t, 1, liveStore(t))
		rejectAfterLoss(nodes[0], &lease.ForbiddenError{Identity: "o", Permission: "hold", Key: "k"})
		_, err := c.Acquire(timeoutContext(t, long), lease.AcquireRequest{Key: "k", Owner: "o", TTL: time.Minute, Wait: time.Second})
		if lease.CodeOf(err) != lease.CodeOutcomeUnknown {
			t.Errorf("Acquire = %v, want OUTCOME_UNKNOWN", err)
		}
	})
}

// The node handles two polls, and denies the rest. The second is still in the queue then, so its fate decides the wait.
func TestWaitDeniedWhileQueuedAwaitsItsOpenPoll(t *testing.T) {
	forbidden := &lease.ForbiddenError{Identity: "o", Permission: "hold", Key: "k"}
	for _, denial := range []error{forbidden, lease.ErrUnauthenticated} {
		for fate, want := range map[string]lease.Code{
			"held":    lease.CodeOf(denial),
			"revoked": lease.CodeOf(denial),
			"granted": "",
			"lost":    lease.CodeOutcomeUnknown,
			"silent":  lease.CodeOutcomeUnknown,
		} {
			synctest.Test(t, func(t *testing.T) {
				store := liveStore(t)
				nodes, c := startInBubble(t, 1, store)
				denied := make(chan struct{})
				nodes[0].fault = func(ctx context.Context, n int, serve serveCall) (any, error) {
					if n > 2 {
						close(denied) // a further poll would panic
						return failCall(denial)
					}
					if n == 1 || fate == "held" {
						return serve()
					}
					<-denied
					time.Sleep(time.Millisecond) // the denial arrives first
					switch fate {
					case "revoked":
						return failCall(lease.ErrUnavailable)
					case "granted":
						releaseFirst(t, store)
						return serve()
					case "silent":
						<-ctx.Done()
					}
					return nil, errReset
				}
				_, err := c.Acquire(timeoutContext(t, time.Minute), lease.AcquireRequest{Key: "k", Owner: "o", TTL: time.Minute, Wait: 30 * time.Second})
				if lease.CodeOf(err) != want {
					t.Errorf("open poll %s: got %v, want %q", fate, err, want)
				}
			})
		}
	}
}

func TestWaitDeniedAtOnceIsFinal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes, c := startInBubble(t, 1, liveStore(t))
		nodes[0].fault = func(context.Context, int, serveCall) (any, error) {
			return nil, wire.StatusOf(&lease.ForbiddenError{Identity: "o", Permission: "hold", Key: "k"}, wire.Leader{}).Err()
		}
		_, err := c.Acquire(timeoutContext(t, time.Minute), lease.AcquireRequest{Key: "k", Owner: "o", TTL: time.Minute, Wait: 30 * time.Second})
		wantCode(t, "the wait", err, lease.CodeForbidden)
	})
}

func TestBatchItemOutcomeStaysUnknownAfterLostResponse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes, c := startInBubble(t, 1, liveStore(t))
		nodes[0].fault = func(_ context.Context, n int, _ serveCall) (any, error) {
			if n == 1 {
				return nil, errReset
			}
			return &leasepb.BatchResponse{Results: results([]lease.Outcome{{Err: lease.ErrUnavailable}})}, nil
		}
		outcomes, err := c.BatchRelease(timeoutContext(t, long), []lease.ReleaseRequest{{Key: "k", Owner: "first", Epoch: 1}})
		if err != nil || lease.CodeOf(outcomes[0].Err) != lease.CodeOutcomeUnknown {
			t.Errorf("BatchRelease = %+v, %v, want an item with OUTCOME_UNKNOWN", outcomes, err)
		}
	})
}

func TestClosingTheClientLeavesTheOutcomeUnknown(t *testing.T) {
	for _, wait := range []time.Duration{0, time.Minute} {
		withWarmClient(t, func(t *testing.T, nodes []*backend, c *client.Client) {
			delayResponses(time.Hour, nodes...)
			time.AfterFunc(time.Second, func() { _ = c.Close() })
			_, err := c.Acquire(t.Context(), lease.AcquireRequest{Key: "k", Owner: "o", TTL: time.Minute, Wait: wait})
			wantCode(t, "wait "+wait.String(), err, lease.CodeOutcomeUnknown)
		})
	}
}

// Poll 1 finds the key held, but its response takes 2 s. At 1 s, the key is granted to poll 2, whose response
// is lost. The "held" of poll 1 arrives last, and must not count as proof that there was no grant.
func TestLateRejectionDoesNotHideTheGrantOfANewerPoll(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := liveStore(t)
		nodes, c := startInBubble(t, 1, store)
		nodes[0].fault = func(_ context.Context, n int, serve serveCall) (any, error) {
			switch n {
			case 1:
				defer time.Sleep(2 * time.Second)
				return serve()
			case 2:
				_, err := serve()
				wantCode(t, "the second poll", err, "")
				return nil, errReset
			}
			return nil, wire.StatusOf(lease.ErrUnavailable, wire.Leader{}).Err()
		}
		time.AfterFunc(time.Second, func() { releaseFirst(t, store) })
		_, err := c.Acquire(timeoutContext(t, 10*time.Second), lease.AcquireRequest{Key: "k", Owner: "o", TTL: time.Minute, Wait: 5 * time.Second})
		wantCode(t, "the wait", err, lease.CodeOutcomeUnknown)
	})
}
