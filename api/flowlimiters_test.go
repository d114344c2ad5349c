package api_test

import (
	"context"
	"crypto/sha256"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"

	"github.com/leasenode/leasenode/api"
	"github.com/leasenode/leasenode/api/internal/watch"
	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/base/flow"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/server/access"
	"github.com/leasenode/leasenode/internal/state/eventlog"
	"github.com/leasenode/leasenode/lease"
)

// These tests check that a client that floods a node delays only itself. The node applies its limits to each "flow":
// the calls of one identity, or of one address if there are no identities. A flow has 1,000 slots for each kind of call
// in progress, and further calls wait. The three kinds are acquires, renewals, and "polls", which are acquires that
// wait for their key. A poll frees its slot early, when it is "parked" in the key's queue.

// tenants is a leader with the identities "noisy", "loud" and "quiet". It commits nothing, so every call that reaches
// its backend stays in progress, and a test can count how many the limits have let through.
type tenants struct {
	*bubbleNode
	*proposalGate // its channel begun gets a value for each call that reaches the backend

	park     chan struct{} // each value parks a poll
	rejected atomic.Int64
}

// ampleBudget selects the default call budget, which these tests do not exhaust.
const ampleBudget = 0

// startTenants starts the leader with a call budget of that many bytes, or with ampleBudget.
func startTenants(t *testing.T, budget uint64) *tenants {
	policy, err := access.Parse(fmt.Appendf(nil, `
tokens: [{identity: noisy, sha256: %x}, {identity: quiet, sha256: %x}, {identity: loud, sha256: %x}]
rules: [{identities: [noisy, quiet, loud], permissions: [hold], keys: ["k*"]}]
`, sha256.Sum256([]byte("noisy")), sha256.Sum256([]byte("quiet")), sha256.Sum256([]byte("loud"))))
	require.NoError(t, err)
	n := &tenants{park: make(chan struct{})}
	n.bubbleNode = startInBubble(t, eventlog.Limits{}, watch.Options{}, func(f *fakeNode) {
		f.callBudget = budget
		f.access = access.NewControl(policy)
		f.wait = func(ctx context.Context, _ protocol.Poll) (lease.Result, error) {
			n.begun <- struct{}{}
			return parkOnSignal(ctx, n.park)
		}
	})
	n.proposalGate = blockProposals(n.testNode)
	return n
}

// parkOnSignal serves a poll that never gets its key.
func parkOnSignal(ctx context.Context, park <-chan struct{}) (lease.Result, error) {
	select {
	case <-park:
		flow.Park(ctx)
	case <-ctx.Done():
	}
	<-ctx.Done()
	return lease.Result{}, ctx.Err()
}

// onBothPorts runs test against the API port, and then against the peer port, where the test's clients act as followers
// that forward calls.
func onBothPorts(t *testing.T, name string, budget uint64, test func(*testing.T, *tenants)) {
	t.Run(name+"/direct", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) { test(t, startTenants(t, budget)) })
	})
	t.Run(name+"/forwarded", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			n := startTenants(t, budget)
			// Point new clients at a peer server. First wait until the API server has read n.listener.
			synctest.Wait()
			n.listener = bufconn.Listen(256 << 10)
			server := api.NewPeerServer(n.node, n.server)
			go func() { _ = server.Serve(n.listener) }()
			defer server.Stop()
			test(t, n)
		})
	})
}

// start sends that many concurrent calls as identity, on a new connection. It returns how many reach the backend within
// 3 s.
func (n *tenants) start(identity string, calls int, call tenantCall) int {
	// The API port takes the identity from the token, and the peer port from flow.With.
	ctx := metadata.AppendToOutgoingContext(flow.With(n.t.Context(), identity), "authorization", "Bearer "+identity)
	client, _ := n.client()
	before := len(n.begun)
	for range calls {
		go func() {
			if status.Code(call(ctx, client)) == codes.ResourceExhausted {
				n.rejected.Add(1)
			}
		}()
	}
	time.Sleep(3 * time.Second)
	synctest.Wait()
	return len(n.begun) - before
}

type tenantCall func(context.Context, leasepb.LeaseServiceClient) error

func acquireCall(ctx context.Context, c leasepb.LeaseServiceClient) error {
	return errOf(c.Acquire(ctx, paddedAcquire(0)))
}

// pollCall sends a poll. It claims to have waited already, because a node has a stricter memory limit for new waiters.
func pollCall(ctx context.Context, c leasepb.LeaseServiceClient) error {
	return errOf(c.Acquire(ctx, &leasepb.AcquireRequest{Key: "k", Owner: "o", TtlMs: 10_000, RequestId: "r", WaitMs: 100, WaitedMs: 600_000}))
}

func renewCall(ctx context.Context, c leasepb.LeaseServiceClient) error {
	return errOf(c.Renew(ctx, renewal("k")))
}

// Two connections of one identity send 1,200 acquires. They share 1,000 slots, so 200 wait.
func TestFloodDelaysOnlyItsOwnFlow(t *testing.T) {
	onBothPorts(t, "acquire", ampleBudget, func(t *testing.T, n *tenants) {
		if got := n.start("noisy", 600, acquireCall) + n.start("noisy", 600, acquireCall); got != 1000 {
			t.Errorf("two replicas have %d calls in progress, want 1000", got)
		}
		require.Equal(t, map[string]int{"calls": 200}, n.throttled(t))
		if n.start("quiet", 300, acquireCall) != 300 {
			t.Error("another identity has to wait")
		}
		if n.start("noisy", 1, renewCall)+n.start("noisy", 1, pollCall) != 2 {
			t.Error("renewals or polls wait for the acquires of their flow")
		}
	})
}

// Of 1,010 polls, 10 wait for a slot. Parking one poll admits one of those.
func TestPollHoldsSlotUntilParked(t *testing.T) {
	onBothPorts(t, "poll", ampleBudget, func(t *testing.T, n *tenants) {
		if got := n.start("noisy", 505, pollCall) + n.start("noisy", 505, pollCall); got != 1000 {
			t.Errorf("%d polls are in progress, want 1000", got)
		}
		n.park <- struct{}{}
		synctest.Wait()
		if got := len(n.begun); got != 1001 {
			t.Errorf("%d polls have begun after one was parked, want 1001", got)
		}
		require.Equal(t, map[string]int{"polls": 9}, n.throttled(t))
		if n.start("noisy", 1, renewCall) != 1 {
			t.Error("a renewal waits for polls")
		}
	})
}

// Excess polls must wait on the follower, because the leader cannot pace what it reads from there.
func TestForwardedPollHoldsFollowersSlotUntilParked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader, follower := startPair(t)
		park := make(chan struct{})
		leader.locked(func() {
			leader.wait = func(ctx context.Context, _ protocol.Poll) (lease.Result, error) {
				return parkOnSignal(ctx, park)
			}
		})
		large := paddedAcquire(4000) // 31 fit
		large.RequestId = "r"
		large.WaitMs = 100
		for range 40 {
			go func() { _, _ = follower.leases.Acquire(t.Context(), large) }()
		}
		for _, queued := range []int{9, 8} {
			require.Equal(t, map[string]int{"polls": queued}, follower.throttled(t))
			require.Empty(t, leader.throttled(t))
			park <- struct{}{}
		}
	})
}

// A batch reserves memory for its response, from a budget that all flows share. That has room for 13 full batches, so
// two flooding identities exhaust it. The small batch of a third identity must overtake their waiting batches.
func TestBatchesDoNotQueueBehindOtherFlows(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		batch := func(size int) tenantCall {
			return func(ctx context.Context, c leasepb.LeaseServiceClient) error {
				return errOf(c.BatchRenew(ctx, &leasepb.BatchRenewRequest{Renewals: manyRenewals(size)}))
			}
		}
		n := startTenants(t, ampleBudget)
		noisy := n.start("noisy", 20, batch(1000)) + n.start("loud", 20, batch(1000))
		quiet := n.start("quiet", 1, batch(50))
		if noisy != 13 || quiet != 1 {
			t.Errorf("%d and %d batches are in progress, want 13 and 1", noisy, quiet)
		}
	})
}

// The client claims to be the flow "forged". The leader must see the client's real flow, which is "@" followed by its
// address, even if a follower has forwarded the call.
func TestFlowIsForwardedAndCannotBeForged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader, follower := startPair(t)
		flows := make(chan string, 1)
		leader.locked(func() {
			leader.propose = func(ctx context.Context, ms []protocol.Mutation) ([]protocol.Outcome, error) {
				flows <- flow.Of(ctx)
				return make([]protocol.Outcome, len(ms)), nil
			}
		})
		for _, n := range []*testNode{leader, follower} {
			for _, method := range []string{"Renew", "BatchRenew"} { // on a call stream, and unary
				require.NoError(t, errOf(callsByMethod()[method](flow.With(testContext(t), "forged"), n.leases)))
				if got := <-flows; got != "@127.0.0.1/32" {
					t.Errorf("%s at %s has the flow %q, want @127.0.0.1/32", method, n.id, got)
				}
			}
		}
	})
}

// An acquire of 4,000 bytes takes 32 of the 1,000 slots, so 31 fit.
func TestLargeAcquiresTakeMoreSlots(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		large := func(ctx context.Context, c leasepb.LeaseServiceClient) error {
			return errOf(c.Acquire(ctx, paddedAcquire(4000)))
		}
		if got := startTenants(t, ampleBudget).start("noisy", 50, large); got != 31 {
			t.Errorf("%d acquires are in progress, want 31", got)
		}
	})
}

// throttled returns the limits for which calls are waiting, with the number of calls.
func (n *testNode) throttled(t *testing.T) map[string]int {
	t.Helper()
	synctest.Wait()
	families, err := n.registry.Gather()
	require.NoError(t, err)
	waiting := map[string]int{}
	for _, family := range families {
		for _, m := range family.GetMetric() {
			if calls := int(m.GetGauge().GetValue()); family.GetName() == "leasenode_throttled_calls" && calls != 0 {
				waiting[m.GetLabel()[0].GetValue()] = calls
			}
		}
	}
	return waiting
}
