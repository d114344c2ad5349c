package api_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"

	"github.com/leasenode/leasenode/api"
	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// These tests run real servers around fake nodes: see fake_test.go. Most check the code of a failure.
// UNAVAILABLE guarantees that a call had no effect, so a mutation that may have reached the leader must be
// OUTCOME_UNKNOWN.
//
// startPair returns the leader n1 and its follower n2. n.leases is a client of node n. Inside n.locked, a test sets
// what the fake node believes (leads, leader), and how it handles mutations (propose) and reads (confirm).

func TestForwardAllMethods(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader, follower := startPair(t)
		leader.locked(func() {
			leader.records = []lease.Record{{Key: "k", Owner: "o", Epoch: 3, LeaseUntil: at(1_002_000)}}
		})
		for name, call := range callsByMethod() {
			direct, err := call(testContext(t), leader.leases)
			if err != nil {
				t.Fatalf("%s on the leader: %v", name, err)
			}
			forwarded, err := call(testContext(t), follower.leases)
			if err != nil {
				t.Fatalf("%s on the follower: %v", name, err)
			}
			if !proto.Equal(direct, forwarded) {
				t.Errorf("%s: leader returned %v, follower returned %v", name, direct, forwarded)
			}
			if id := forwarded.(interface{ GetLeader() *leasepb.Leader }).GetLeader().GetId(); id != "n1" {
				t.Errorf("%s names the leader %q, want n1", name, id)
			}
		}
		if len(follower.proposed) != 0 {
			t.Errorf("the follower proposed %v, want nothing", follower.proposed)
		}
	})
}

// callsByMethod returns one call for each method.
func callsByMethod() map[string]func(context.Context, leasepb.LeaseServiceClient) (proto.Message, error) {
	k, o := "k", "o"
	type client = leasepb.LeaseServiceClient
	return map[string]func(context.Context, client) (proto.Message, error){
		"Acquire": func(ctx context.Context, c client) (proto.Message, error) {
			return c.Acquire(ctx, &leasepb.AcquireRequest{Key: k, Owner: o, TtlMs: 1000, RequestId: o, Attributes: pairs(2, "n", "v")})
		},
		"Renew": func(ctx context.Context, c client) (proto.Message, error) { return c.Renew(ctx, renewal("k")) },
		"Release": func(ctx context.Context, c client) (proto.Message, error) {
			return c.Release(ctx, &leasepb.ReleaseRequest{Key: k, Owner: o, Epoch: 1})
		},
		"Forget": func(ctx context.Context, c client) (proto.Message, error) {
			return c.Forget(ctx, &leasepb.ForgetRequest{Key: k, Owner: o, Epoch: 1})
		},
		"BatchRenew": func(ctx context.Context, c client) (proto.Message, error) {
			return c.BatchRenew(ctx, &leasepb.BatchRenewRequest{Renewals: manyRenewals(3)})
		},
		"BatchRelease": func(ctx context.Context, c client) (proto.Message, error) {
			return c.BatchRelease(ctx, &leasepb.BatchReleaseRequest{Releases: manyReleases(3)})
		},
		"Get": func(ctx context.Context, c client) (proto.Message, error) {
			return c.Get(ctx, &leasepb.GetRequest{Key: k})
		},
		"List": func(ctx context.Context, c client) (proto.Message, error) {
			return c.List(ctx, &leasepb.ListRequest{})
		},
		"History": func(ctx context.Context, c client) (proto.Message, error) {
			return c.History(ctx, &leasepb.HistoryRequest{})
		},
	}
}

func effectOf(method string) wire.Effect {
	switch method {
	case "Get", "List", "History":
		return wire.Reads
	default:
		return wire.Mutates
	}
}

func TestForwardPreservesRejection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader, follower := startPair(t)
		held := &lease.HeldError{
			Record: lease.Record{
				Key: "k", Owner: "x", Epoch: 3, LeaseUntil: at(1_000_500), Attributes: map[string]string{"at": "h:1"},
			},
			Remaining: 500 * time.Millisecond,
		}
		leader.locked(func() {
			leader.propose = func(context.Context, []protocol.Mutation) ([]protocol.Outcome, error) {
				return []protocol.Outcome{{Err: held}}, nil
			}
		})
		_, err := follower.leases.Acquire(testContext(t), &leasepb.AcquireRequest{Key: "k", Owner: "o", TtlMs: 1000})
		var got *lease.HeldError
		if !errors.As(wire.FromCall(err, wire.Mutates), &got) || got.Error() != held.Error() || got.Record.Attributes["at"] != "h:1" {
			t.Errorf("got %v, want %v", err, held)
		}
		if l := wire.LeaderOf(err); l != (api.Leader{ID: "n1", APIAddr: "n1:7201"}) {
			t.Errorf("leader hint = %v, want n1", l)
		}
	})
}

func TestForwardWithoutLeaderIsUnavailable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for name, leader := range map[string]api.Leader{
			"unknown":     {},
			"unreachable": {ID: "n1", APIAddr: "n1:7201"},
		} {
			n := start(t, "n2")
			n.locked(func() { n.leader = leader })
			for method, call := range callsByMethod() {
				_, err := call(testContext(t), n.leases)
				t.Log(name, method)
				wantCode(t, err, effectOf(method), lease.CodeUnavailable)
				if got := wire.LeaderOf(err); got != leader {
					t.Errorf("leader hint = %v, want %v", got, leader)
				}
			}
			if len(n.proposed) != 0 {
				t.Errorf("%s: proposed %v, want nothing", name, n.proposed)
			}
			if leader.ID != "n1" && len(n.dialed) != 0 {
				t.Errorf("%s: forwarded to %q, want no forwarding", name, n.dialed)
			}
		}
	})
}

// n2 has won the election, but has not committed its first entry, so leads is still false. It must pass calls
// to its own backend, instead of rejecting or forwarding them.
func TestNewLeaderQueuesCallsUntilTermOpens(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := start(t, "n2")
		n.locked(func() {
			n.leader = api.Leader{ID: "n2", APIAddr: "n2:7201"}
			open := func() { n.locked(func() { n.leads = true }) }
			n.propose = func(_ context.Context, ms []protocol.Mutation) ([]protocol.Outcome, error) {
				open()
				return make([]protocol.Outcome, len(ms)), nil
			}
			n.confirm = func(context.Context) error { open(); return nil }
		})
		for method, call := range callsByMethod() {
			n.locked(func() { n.leads = false })
			if _, err := call(testContext(t), n.leases); err != nil {
				t.Errorf("%s: %v", method, err)
			}
		}
		if len(n.dialed) != 0 {
			t.Errorf("forwarded to %q, want no forwarding", n.dialed)
		}
	})
}

// Each of two nodes takes the other for the leader. The second must reject the call instead of sending it back.
func TestForwardDoesNotLoop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := start(t, "n1")
		b := start(t, "n2")
		a.locked(func() {
			a.leader = api.Leader{ID: "n2"}
			a.peers["n2"] = b.peer
		})
		b.locked(func() {
			b.leader = api.Leader{ID: "n1"}
			b.peers["n1"] = a.peer
		})
		for method, call := range callsByMethod() {
			_, err := call(testContext(t), a.leases)
			wantCode(t, err, effectOf(method), lease.CodeUnavailable)
			if got := wire.LeaderOf(err); got.ID != "n1" {
				t.Errorf("%s: leader hint = %v, want that of the second node", method, got)
			}
		}
	})
}

// The leader is deposed just as it gets a mutation, and proposes nothing. The error must name its successor.
func TestForwardToDeposedLeaderIsUnavailable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startLeader(t)
		n.locked(func() {
			n.propose = func(context.Context, []protocol.Mutation) ([]protocol.Outcome, error) {
				n.locked(func() { n.leads, n.leader = false, api.Leader{ID: "n2", APIAddr: "n2:7201"} })
				return nil, fmt.Errorf("deposed: %w", lease.ErrUnavailable)
			}
		})
		_, err := n.leases.Renew(testContext(t), renewal("k"))
		wantCode(t, err, wire.Mutates, lease.CodeUnavailable)
		if got := wire.LeaderOf(err); got.ID != "n2" {
			t.Errorf("leader hint = %v, want the new leader", got)
		}
	})
}

// The leader receives each call and never responds. In the last part, it closes the connection instead.
func TestForwardWithoutResponseIsUnknown(t *testing.T) {
	for method, call := range callsByMethod() {
		want := lease.CodeOutcomeUnknown
		if effectOf(method) == wire.Reads {
			want = lease.CodeUnavailable
		}
		synctest.Test(t, func(t *testing.T) {
			leader, follower := startPair(t)
			reached := hangCalls(leader)
			ctx, cancel := context.WithTimeout(t.Context(), 500*time.Millisecond)
			defer cancel()
			_, err := call(ctx, follower.leases)
			if len(reached) == 0 || ctx.Err() != nil {
				t.Errorf("%s did not reach the leader, or got no response before its deadline: %v", method, err)
			}
			wantCode(t, err, effectOf(method), want)
		})
	}
	leader, follower := startPair(t)
	reached := hangCalls(leader)
	go func() { <-reached; leader.peerStop() }()
	_, err := follower.leases.Renew(testContext(t), renewal("k"))
	wantCode(t, err, wire.Mutates, lease.CodeOutcomeUnknown)
}

// hangCalls blocks calls on leader until their contexts are done. The channel receives a value for
// each.
func hangCalls(leader *testNode) <-chan struct{} {
	reached := make(chan struct{}, 1)
	hang := func(ctx context.Context) error { reached <- struct{}{}; <-ctx.Done(); return ctx.Err() }
	leader.locked(func() {
		leader.propose = func(ctx context.Context, _ []protocol.Mutation) ([]protocol.Outcome, error) {
			return nil, hang(ctx)
		}
		leader.confirm = hang
	})
	return reached
}

// A partitioned leader does not learn that it was deposed. Calls forwarded to it must not wait for
// their deadline.
func TestForwardedCallsFailOnLeaderChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader, follower := startPair(t)
		reached := hangCalls(leader)
		for method, call := range callsByMethod() {
			follower.locked(func() { follower.leader = api.Leader{ID: "n1", APIAddr: "n1:7201"} })
			go func() {
				<-reached
				follower.locked(func() { follower.leader = api.Leader{ID: "n3", APIAddr: "n3:7201"} })
			}()
			began := time.Now()
			_, err := call(testContext(t), follower.leases)
			if took := time.Since(began); took > 10*time.Second {
				t.Errorf("%s ended after %v, want at most 10s", method, took)
			}
			want := lease.CodeOutcomeUnknown
			if effectOf(method) == wire.Reads {
				want = lease.CodeUnavailable
			}
			wantCode(t, err, effectOf(method), want)
			if got := wire.LeaderOf(err); got.ID != "n3" {
				t.Errorf("%s names the leader %v, want n3", method, got)
			}
		}
	})
}

// While its read hangs at the old leader, the follower is elected, and serves the read itself.
func TestForwardedReadMovesToNewLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader, follower := startPair(t)
		reached := hangCalls(leader)
		go func() {
			<-reached
			follower.locked(func() { follower.leads, follower.leader = true, api.Leader{ID: "n2"} })
		}()
		got, err := follower.leases.Get(testContext(t), &leasepb.GetRequest{Key: "k"})
		if err != nil || got.GetLeader().GetId() != "n2" {
			t.Errorf("Get = %v, %v, want a response from n2", got, err)
		}
	})
}

// Nothing listens on port 1, so the call never leaves the follower.
func TestForwardUnsentCallIsUnavailable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := start(t, "n2")
		n.locked(func() { n.leader, n.peers["n1"] = api.Leader{ID: "n1"}, n.connect(t, "127.0.0.1:1") })
		_, err := n.leases.Renew(testContext(t), renewal("k"))
		wantCode(t, err, wire.Mutates, lease.CodeUnavailable)
	})
}

// The backend misbehaves: first it returns an error without a code, and then no outcome at all.
func TestForwardFailureWithoutReasonIsConservative(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startLeader(t)
		n.locked(func() {
			n.propose = func(context.Context, []protocol.Mutation) ([]protocol.Outcome, error) {
				return nil, errors.New("a bug")
			}
			n.confirm = func(context.Context) error { return errors.New("a bug") }
		})
		_, err := n.leases.Renew(testContext(t), renewal("k"))
		wantCode(t, err, wire.Mutates, lease.CodeOutcomeUnknown)
		_, err = n.leases.Get(testContext(t), &leasepb.GetRequest{Key: "k"})
		wantCode(t, err, wire.Reads, lease.CodeUnavailable)
		n.locked(func() {
			n.propose = func(context.Context, []protocol.Mutation) ([]protocol.Outcome, error) { return nil, nil }
		})
		_, err = n.leases.Renew(testContext(t), renewal("k"))
		wantCode(t, err, wire.Mutates, lease.CodeOutcomeUnknown)
	})
}

// The key of each renewal selects its outcome. Of the six, "bad" has too short a TTL, and so is never proposed.
func TestBatchRenewHasResultPerRenewal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader, follower := startPair(t)
		leader.locked(func() {
			leader.propose = func(_ context.Context, ms []protocol.Mutation) ([]protocol.Outcome, error) {
				outcomes := make([]protocol.Outcome, len(ms))
				for i, m := range ms {
					switch m.Key {
					case "lost":
						outcomes[i].Err = &lease.LostError{Record: lease.Record{Key: m.Key, Owner: "x", Epoch: 9}}
					case "unknown":
						outcomes[i].Err = lease.ErrOutcomeUnknown
					case "unavailable":
						outcomes[i].Err = lease.ErrUnavailable
					default:
						outcomes[i].Result = lease.Result{Record: lease.Record{Key: m.Key, Epoch: 1}, Remaining: m.TTL}
					}
				}
				return outcomes, nil
			}
		})
		invalid := renewal("bad")
		invalid.TtlMs = 1
		req := &leasepb.BatchRenewRequest{Renewals: []*leasepb.RenewRequest{
			renewal("a"), invalid, renewal("lost"), renewal("unknown"), renewal("unavailable"), renewal("b"),
		}}
		for _, client := range []leasepb.LeaseServiceClient{leader.leases, follower.leases} {
			resp, err := client.BatchRenew(testContext(t), req)
			require.NoError(t, err)
			var got []string
			for _, r := range resp.GetResults() {
				if f := r.GetError(); f != nil {
					got = append(got, string(lease.CodeOf(wire.FailureFromProto(f, wire.Mutates))))
					continue
				}
				got = append(got, r.GetLease().GetKey())
			}
			if want := "[a INVALID LEASE_LOST OUTCOME_UNKNOWN UNAVAILABLE b]"; fmt.Sprint(got) != want {
				t.Errorf("got %v, want %s", got, want)
			}
		}
		if n := len(leader.proposed); n != 10 {
			t.Errorf("%d renewals were proposed in two calls, want 5 each", n)
		}
	})
}

// A batch fails as a whole only if all its outcomes are UNAVAILABLE, or all are OUTCOME_UNKNOWN. With a mix, the call
// succeeds (the code ""), and each result has its own error.
func TestBatchFailsAsAWholeIfUnserved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader, _ := startPair(t)
		for want, outcomes := range map[lease.Code][]protocol.Outcome{
			lease.CodeUnavailable:    {{Err: lease.ErrUnavailable}, {Err: lease.ErrUnavailable}},
			lease.CodeOutcomeUnknown: {{Err: lease.ErrOutcomeUnknown}, {Err: lease.ErrOutcomeUnknown}},
			"":                       {{Err: lease.ErrUnavailable}, {Err: lease.ErrOutcomeUnknown}},
		} {
			leader.locked(func() {
				leader.propose = func(context.Context, []protocol.Mutation) ([]protocol.Outcome, error) { return outcomes, nil }
			})
			_, err := leader.leases.BatchRenew(testContext(t), &leasepb.BatchRenewRequest{Renewals: []*leasepb.RenewRequest{renewal("a"), renewal("b")}})
			if lease.CodeOf(wire.FromCall(err, wire.Mutates)) != want {
				t.Errorf("got %v, want %q", err, want)
			}
		}
	})
}

// Two of five releases are invalid, and are not proposed: one has no epoch, and one names a successor, which a batch
// does not allow. got describes each result by its invalid field, its error code, or its key if it succeeded.
func TestBatchReleaseHasResultPerRelease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader, follower := startPair(t)
		leader.locked(func() {
			leader.propose = func(_ context.Context, ms []protocol.Mutation) ([]protocol.Outcome, error) {
				outcomes := make([]protocol.Outcome, len(ms))
				for i, m := range ms {
					outcomes[i].Result = lease.Result{Record: lease.Record{Key: m.Key, Epoch: m.Epoch}}
					if m.Key == "unknown" {
						outcomes[i].Err = lease.ErrOutcomeUnknown
					}
				}
				return outcomes, nil
			}
		})
		release := func(key string) *leasepb.ReleaseRequest {
			return &leasepb.ReleaseRequest{Key: key, Owner: "o", Epoch: 1}
		}
		noEpoch := release("a")
		withSuccessor := release("a")
		noEpoch.Epoch = 0
		withSuccessor.To = "b"
		for _, client := range []leasepb.LeaseServiceClient{leader.leases, follower.leases} {
			resp, err := client.BatchRelease(testContext(t), &leasepb.BatchReleaseRequest{
				Releases: []*leasepb.ReleaseRequest{release("a"), noEpoch, release("unknown"), withSuccessor, release("b")},
			})
			require.NoError(t, err)
			outcomes, err := wire.OutcomesFromProto(resp, 5)
			require.NoError(t, err)
			var got []string
			for _, o := range outcomes {
				if invalid, ok := errors.AsType[*lease.InvalidError](o.Err); ok {
					got = append(got, invalid.Field)
					continue
				}
				got = append(got, string(lease.CodeOf(o.Err))+o.Result.Record.Key)
			}
			if want := "[a epoch OUTCOME_UNKNOWN to b]"; fmt.Sprint(got) != want {
				t.Errorf("got %v, want %s", got, want)
			}
		}
		for _, m := range leader.proposed {
			if m.Op != lease.OpRelease {
				t.Errorf("proposed %+v, want a release", m)
			}
		}
		if n := len(leader.proposed); n != 6 {
			t.Errorf("%d releases were proposed in two calls, want 3 each", n)
		}
		resp, err := follower.leases.BatchRelease(testContext(t), &leasepb.BatchReleaseRequest{})
		if err != nil || len(resp.GetResults()) != 0 {
			t.Errorf("empty BatchRelease = %v, %v, want no results", resp, err)
		}
	})
}
