package client_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/internal/test/randomtest"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// These tests cover retries, and the errors of calls that give up. The nodes are the fakes of backend_test.go,
// and nodes[0] is the leader. A node's fault function intercepts each call: it gets the call's number, from 1,
// and serve, which applies the call. A node records the request ID of each acquire in ids. acquireK requests
// the key "k" with a TTL of 1 s, so advancing the clock by 2 s ends that lease.

// errReset simulates a lost response.
var errReset = status.Error(codes.Unavailable, "connection reset")

// loseResponses makes b apply the next n calls and drop their responses. It calls after for each.
func loseResponses(b *backend, n int, after func()) {
	b.set(func() {
		start := b.calls
		b.fault = func(_ context.Context, call int, serve serveCall) (any, error) {
			resp, err := serve()
			if call-start <= n {
				after()
				return nil, errReset
			}
			return resp, err
		}
	})
}

func noop() {}

func TestAcquireRetriesReuseRequestID(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for name, id := range map[string]string{"own id": "mine", "no id": ""} {
			nodes, _ := startCluster(t, 1)
			c := dial(t, nodes...)
			loseResponses(nodes[0], 2, noop)
			req := acquireK
			req.RequestID = id
			a := mustAcquire(t, c, req)
			if a.Record.Epoch != 1 || a.Changed || grants(t, c) != 1 {
				t.Errorf("%s: Acquire = %+v with %d grants, want a replay of one grant at epoch 1", name, a, grants(t, c))
			}
			ids := nodes[0].ids
			sameThreeTimes := len(ids) == 3 && ids[1] == ids[0] && ids[2] == ids[0]
			if !sameThreeTimes || ids[0] == "" || (id != "" && ids[0] != id) {
				t.Errorf("%s: request IDs = %q, want the same ID three times", name, ids)
			}
		}
	})
}

func TestAcquireGeneratesUniqueRequestIDs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes, _ := startCluster(t, 1)
		c := dial(t, nodes...)
		mustAcquire(t, c, acquireK)
		if _, err := c.Acquire(timeoutContext(t, long), acquireK); lease.CodeOf(err) != lease.CodeHeld {
			t.Errorf("second Acquire = %v, want LEASE_HELD", err)
		}
		// 26 is the length of a crypto/rand.Text.
		if ids := nodes[0].ids; len(ids[0]) < 26 || ids[0] == ids[1] {
			t.Errorf("request IDs = %q, want two distinct random IDs", ids)
		}
	})
}

// The response to a grant is lost, and the lease expires before the retry, which therefore gets LEASE_LOST. The client
// starts over with a new request ID, unless the caller chose the ID.
func TestAcquireUsesNewRequestIDAfterGrantExpired(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		checkIDs := randomtest.Predict(t)
		nodes, clock := startCluster(t, 1)
		c := dial(t, nodes...)
		loseResponses(nodes[0], 1, func() { clock.Advance(2 * time.Second) })
		if a := mustAcquire(t, c, acquireK); a.Record.Epoch != 2 || !a.Changed {
			t.Errorf("Acquire = %+v, want a second grant", a)
		}
		if ids := nodes[0].ids; len(ids) != 3 || ids[1] != ids[0] || ids[2] == ids[0] {
			t.Errorf("request IDs = %q, want one ID twice and then a new one", ids)
		}
		checkIDs(2, nodes[0].ids)

		own := lease.AcquireRequest{Key: "k2", Owner: "o", TTL: time.Second, RequestID: "mine"}
		loseResponses(nodes[0], 1, func() { clock.Advance(2 * time.Second) })
		if _, err := c.Acquire(timeoutContext(t, long), own); lease.CodeOf(err) != lease.CodeLost {
			t.Errorf("Acquire with an explicit request ID = %v, want LEASE_LOST", err)
		}
	})
}

// LEASE_LOST on the very first attempt cannot be about a grant that this call has missed, so it is final.
func TestAcquireRetriesLossOnlyAfterUnknownOutcome(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes, _ := startCluster(t, 1)
		nodes[0].fault = func(context.Context, int, serveCall) (any, error) {
			return nil, wire.StatusOf(&lease.LostError{Record: lease.Record{Key: "k"}}, wire.Leader{}).Err()
		}
		_, err := dial(t, nodes...).Acquire(timeoutContext(t, long), acquireK)
		if lease.CodeOf(err) != lease.CodeLost || nodes[0].count() != 1 {
			t.Errorf("Acquire = %v after %d calls, want LEASE_LOST after 1", err, nodes[0].count())
		}
	})
}

// The response to the first attempt of each call is lost. The retry must still return a definite result.
func TestRetryResolvesUnknownOutcome(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes, clock := startCluster(t, 1)
		c := dial(t, nodes...)
		mustAcquire(t, c, acquireK)
		renew := lease.RenewRequest{Key: "k", Owner: "o", Epoch: 1, TTL: time.Second}
		release := lease.ReleaseRequest{Key: "k", Owner: "o", Epoch: 1}

		loseResponses(nodes[0], 1, noop)
		if _, err := c.Renew(timeoutContext(t, long), renew); err != nil {
			t.Errorf("renew: %v", err)
		}
		loseResponses(nodes[0], 1, noop)
		if _, err := c.Forget(timeoutContext(t, long), lease.ForgetRequest{Key: release.Key, Owner: release.Owner, Epoch: release.Epoch}); err != nil {
			t.Errorf("forget: %v", err)
		}
		loseResponses(nodes[0], 1, noop)
		if a, err := c.Release(timeoutContext(t, long), release); err != nil || a.Changed {
			t.Errorf("retried Release = %+v, %v, want success without a change", a, err)
		}
		loseResponses(nodes[0], 1, func() { clock.Advance(time.Minute) })
		if _, err := c.Renew(timeoutContext(t, long), renew); lease.CodeOf(err) != lease.CodeLost {
			t.Errorf("Renew of an ended lease = %v, want LEASE_LOST", err)
		}
	})
}

// operations returns a call of each store method, by the name with which its errors begin (apart from " stale"). To get
// only the names, pass nil.
func operations(c *client.Client) map[string]func(context.Context) error {
	return map[string]func(context.Context) error{
		"acquire": func(ctx context.Context) error { _, err := c.Acquire(ctx, acquireK); return err },
		"renew": func(ctx context.Context) error {
			_, err := c.Renew(ctx, lease.RenewRequest{Key: "k", Owner: "o", Epoch: 1, TTL: time.Second})
			return err
		},
		"renew 1 leases": func(ctx context.Context) error {
			_, err := c.BatchRenew(ctx, []lease.RenewRequest{{Key: "k", Owner: "o", Epoch: 1, TTL: time.Second}})
			return err
		},
		"release": func(ctx context.Context) error {
			_, err := c.Release(ctx, lease.ReleaseRequest{Key: "k", Owner: "o", Epoch: 1})
			return err
		},
		"release 1 leases": func(ctx context.Context) error {
			_, err := c.BatchRelease(ctx, []lease.ReleaseRequest{{Key: "k", Owner: "o", Epoch: 1}})
			return err
		},
		"forget": func(ctx context.Context) error {
			_, err := c.Forget(ctx, lease.ForgetRequest{Key: "k", Owner: "o", Epoch: 1})
			return err
		},
		"get": func(ctx context.Context) error { _, err := c.Get(ctx, lease.GetRequest{Key: "k"}); return err },
		"get stale": func(ctx context.Context) error {
			_, err := c.Get(ctx, lease.GetRequest{Key: "k", Consistency: lease.Stale})
			return err
		},
		"list": func(ctx context.Context) error {
			_, err := c.List(ctx, lease.ListRequest{Prefix: "k"})
			return err
		},
		"history": func(ctx context.Context) error {
			_, err := c.History(ctx, lease.HistoryRequest{Key: "k"})
			return err
		},
	}
}

func isRead(name string) bool {
	return slices.Contains([]string{"get", "get stale", "list", "history"}, name)
}

// wantTimeout checks the error of a call that reached its deadline.
func wantTimeout(t *testing.T, err error, want lease.Code) {
	t.Helper()
	other := lease.ErrOutcomeUnknown
	if want == lease.CodeOutcomeUnknown {
		other = lease.ErrUnavailable
	}
	if lease.CodeOf(err) != want || errors.Is(err, other) || !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("got %v, want only %s and DeadlineExceeded", err, want)
	}
}

// Each operation gets no usable response until its deadline. A mutation may have been applied, so it must fail with
// OUTCOME_UNKNOWN, even if later attempts were told "unavailable". A read fails with UNAVAILABLE.
func TestMutationWithoutResponseHasUnknownOutcome(t *testing.T) {
	for what, fault := range map[string]func(context.Context, int, serveCall) (any, error){
		"reset":   func(context.Context, int, serveCall) (any, error) { return nil, errReset },
		"hanging": func(ctx context.Context, _ int, _ serveCall) (any, error) { <-ctx.Done(); return nil, ctx.Err() },
		"once reset, then unavailable": func(_ context.Context, n int, _ serveCall) (any, error) {
			if n == 1 {
				return nil, errReset
			}
			return nil, wire.StatusOf(lease.ErrUnavailable, wire.Leader{}).Err()
		},
	} {
		for name := range operations(nil) {
			var err error
			synctest.Test(t, func(t *testing.T) {
				nodes, c := startInBubble(t, 1, leasetest.NewMemory(lease.NewSystemClock()), rarelyHedge())
				nodes[0].fault = fault
				err = operations(c)[name](timeoutContext(t, 200*time.Millisecond))
			})
			want := lease.CodeOutcomeUnknown
			if isRead(name) {
				want = lease.CodeUnavailable
			}
			t.Run(what+" "+name, func(t *testing.T) { wantTimeout(t, err, want) })
			if what != "reset" {
				continue
			}
			operation := strings.TrimSuffix(name, " stale")
			if err == nil || !strings.HasPrefix(err.Error(), operation) || strings.Contains(err.Error(), "\n") {
				t.Errorf("%s: got %v, want one line that starts with the operation", name, err)
			}
		}
	}
}

func TestUnsentCallIsUnavailable(t *testing.T) {
	t.Parallel()
	for name, call := range operations(dialAddrs(t, closedAddr)) {
		err := call(timeoutContext(t, 200*time.Millisecond))
		t.Run(name, func(t *testing.T) { wantTimeout(t, err, lease.CodeUnavailable) })
	}
}

func TestCallRejectedByAllNodesIsUnavailable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes, c := startInBubble(t, 3, leasetest.NewMemory(lease.NewSystemClock()))
		for _, n := range nodes {
			n.fault = func(context.Context, int, serveCall) (any, error) {
				return nil, wire.StatusOf(lease.ErrUnavailable, wire.Leader{}).Err()
			}
		}
		for _, call := range operations(c) {
			wantTimeout(t, call(timeoutContext(t, 250*time.Millisecond)), lease.CodeUnavailable)
		}
		for i, n := range nodes {
			if n.count() == 0 {
				t.Errorf("node %d received no call", i)
			}
		}
	})
}

func TestClientRetriesDuringElection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes, _ := startCluster(t, 3)
		for _, n := range nodes {
			n.fault = func(_ context.Context, call int, serve serveCall) (any, error) {
				if call <= 2 {
					return nil, wire.StatusOf(lease.ErrUnavailable, wire.Leader{}).Err()
				}
				return serve()
			}
		}
		mustAcquire(t, dial(t, nodes...), acquireK)
	})
}

func TestCanceledCallReturnsImmediately(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes, _ := startCluster(t, 1)
		reached := make(chan struct{})
		nodes[0].fault = func(ctx context.Context, _ int, _ serveCall) (any, error) {
			close(reached)
			<-ctx.Done()
			return nil, ctx.Err()
		}
		ctx, cancel := context.WithCancel(timeoutContext(t, long))
		go func() { <-reached; cancel() }()
		_, err := dial(t, nodes...).Acquire(ctx, acquireK)
		if !errors.Is(err, lease.ErrOutcomeUnknown) || !errors.Is(err, context.Canceled) {
			t.Errorf("Acquire canceled after sending = %v, want ErrOutcomeUnknown and Canceled", err)
		}
		_, err = dial(t, nodes...).Acquire(ctx, acquireK)
		if !errors.Is(err, lease.ErrUnavailable) || !errors.Is(err, context.Canceled) || errors.Is(err, lease.ErrOutcomeUnknown) {
			t.Errorf("Acquire canceled before sending = %v, want only ErrUnavailable and Canceled", err)
		}
	})
}

// Attempt 1 is granted without a response, and expires. Attempt 2 learns of that, and all later ones are told
// "unavailable". The call must not end with that error, which would promise that nothing was applied.
func TestUnknownOutcomeSurvivesNewRequestID(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		clock := leasetest.NewManualClock(time.Now())
		nodes, c := startInBubble(t, 1, leasetest.NewMemory(clock))
		nodes[0].fault = func(_ context.Context, n int, serve serveCall) (any, error) {
			resp, err := serve()
			switch n {
			case 1:
				clock.Advance(2 * time.Second)
				return nil, errReset
			case 2: // lost, so the call continues with a new ID
				return resp, err
			default:
				return nil, wire.StatusOf(lease.ErrUnavailable, wire.Leader{}).Err()
			}
		}
		_, err := c.Acquire(timeoutContext(t, 500*time.Millisecond), acquireK)
		wantTimeout(t, err, lease.CodeOutcomeUnknown)
	})
}

// Each outcome must be at the position of its request, even among invalid ones: a blank owner, and a TTL that is not a
// whole number of milliseconds. An empty code means success.
func TestBatchRenewPreservesOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes, _ := startCluster(t, 1)
		c := dial(t, nodes...)
		mustAcquire(t, c, acquireK)
		good := lease.RenewRequest{Key: "k", Owner: "o", Epoch: 1, TTL: time.Second}
		lost := good
		invalid := good
		fraction := good
		lost.Epoch = 7
		invalid.Owner = " "
		fraction.TTL = time.Second + 1
		loseResponses(nodes[0], 1, noop)
		outcomes, err := c.BatchRenew(timeoutContext(t, long), []lease.RenewRequest{invalid, good, fraction, lost, good})
		require.NoError(t, err)
		var got []lease.Code
		for _, o := range outcomes {
			got = append(got, lease.CodeOf(o.Err))
		}
		if want := []lease.Code{lease.CodeInvalid, "", lease.CodeInvalid, lease.CodeLost, ""}; !slices.Equal(got, want) {
			t.Errorf("BatchRenew codes = %q, want %q", got, want)
		}
		var ttl *lease.InvalidError
		if !errors.As(outcomes[2].Err, &ttl) || ttl.Field != "ttl" {
			t.Errorf("renewal with a fractional TTL = %v, want an InvalidError for ttl", outcomes[2].Err)
		}
		if _, err := c.BatchRenew(timeoutContext(t, long), make([]lease.RenewRequest, lease.MaxBatchRenew+1)); lease.CodeOf(err) != lease.CodeInvalid {
			t.Errorf("oversized BatchRenew = %v, want INVALID", err)
		}
	})
}

// As above, for releases. One that names a successor in To is invalid in a batch.
func TestBatchReleaseRetriesAndPreservesOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes, _ := startCluster(t, 1)
		c := dial(t, nodes...)
		mustAcquire(t, c, acquireK)
		good := lease.ReleaseRequest{Key: "k", Owner: "o", Epoch: 1}
		lost := good
		invalid := good
		named := good
		lost.Epoch = 7
		invalid.Owner = " "
		named.To = "b"
		loseResponses(nodes[0], 1, noop)
		outcomes, err := c.BatchRelease(timeoutContext(t, long), []lease.ReleaseRequest{invalid, good, named, lost, good})
		require.NoError(t, err)
		var got []lease.Code
		for _, o := range outcomes {
			got = append(got, lease.CodeOf(o.Err))
		}
		if want := []lease.Code{lease.CodeInvalid, "", lease.CodeInvalid, lease.CodeLost, ""}; !slices.Equal(got, want) {
			t.Errorf("BatchRelease codes = %q, want %q", got, want)
		}
		if _, err := c.BatchRelease(timeoutContext(t, long), make([]lease.ReleaseRequest, lease.MaxBatchRelease+1)); lease.CodeOf(err) != lease.CodeInvalid {
			t.Errorf("oversized BatchRelease = %v, want INVALID", err)
		}
	})
}

// The node empties a grant, gives a read a negative remaining time, and drops the results of a batch. A mutation may
// have been applied all the same, so its outcome is unknown.
func TestMalformedResponsesAreErrors(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes, _ := startCluster(t, 1)
		c := dial(t, nodes...)
		nodes[0].fault = func(_ context.Context, _ int, serve serveCall) (any, error) {
			resp, err := serve()
			switch r := resp.(type) {
			case *leasepb.Result:
				if r.GetChanged() {
					r.Reset()
				} else {
					r.RemainingMs = -1
				}
			case *leasepb.BatchResponse:
				r.Results = nil
			}
			return resp, err
		}
		for name, want := range map[string]lease.Code{
			"get":              lease.CodeUnavailable,
			"acquire":          lease.CodeOutcomeUnknown,
			"renew 1 leases":   lease.CodeOutcomeUnknown,
			"release 1 leases": lease.CodeOutcomeUnknown,
		} {
			if err := operations(c)[name](timeoutContext(t, long)); lease.CodeOf(err) != want {
				t.Errorf("%s = %v, want %s", name, err, want)
			}
		}
	})
}

// Protobuf cannot encode invalid UTF-8. That must not look like an outage, or fail a whole batch.
func TestInvalidUTF8IsNotSent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes, _ := startCluster(t, 1)
		c := dial(t, nodes...)
		ctx := timeoutContext(t, long)
		wantInvalid := func(err error, field string) {
			t.Helper()
			var invalid *lease.InvalidError
			require.ErrorAs(t, err, &invalid)
			require.Equal(t, field, invalid.Field)
		}
		_, err := c.List(ctx, lease.ListRequest{Prefix: "\xc3"})
		wantInvalid(err, "prefix")
		_, err = c.Evict(ctx, lease.EvictRequest{Key: "k", Epoch: 1, By: "\xff"})
		wantInvalid(err, "by")
		_, err = c.RenewSession(ctx, lease.RenewSessionRequest{Session: 1, Owner: "\xff"})
		wantInvalid(err, "owner")

		granted, err := c.Acquire(ctx, lease.AcquireRequest{Key: "valid", Owner: "o", TTL: time.Hour})
		require.NoError(t, err)
		outcomes, err := c.BatchRelease(ctx, []lease.ReleaseRequest{{Key: "k", Owner: "\xff", Epoch: 1}, {Key: "valid", Owner: "o", Epoch: granted.Record.Epoch}})
		require.NoError(t, err)
		wantInvalid(outcomes[0].Err, "owner")
		require.NoError(t, outcomes[1].Err)
	})
}
