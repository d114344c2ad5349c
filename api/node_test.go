package api_test

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	reflectionpb "google.golang.org/grpc/reflection/grpc_reflection_v1"
	"google.golang.org/grpc/status"

	"github.com/leasenode/leasenode/api"
	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/rpc/peerpb"
	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/internal/test/pipenet"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/lease"
)

// These tests cover a node's status, metrics and health. Each node is a real API server in front of a fake Raft node,
// whose fields a test changes inside n.locked. By default, it has applied 42 entries in term 7, and its members are the
// voters n1 and n2 and the learner n3. startPair returns the leader n1 and the follower n2. n.public and n.peer are
// connections to a node's API port and peer port.

// digests builds a node's digests: the hashes of its state at some log indexes, by which the status detects nodes that
// have diverged. digests(8, 1, 16, 2) has the hash 1 at index 8, and the hash 2 at index 16.
func digests(pairs ...byte) []query.Digest {
	var list []query.Digest
	for i := 0; i < len(pairs); i += 2 {
		list = append(list, query.Digest{Index: uint64(pairs[i]), Sum: [32]byte{pairs[i+1]}})
	}
	return list
}

func clusterStatus(t *testing.T, n *testNode) *leasepb.StatusResponse {
	t.Helper()
	resp, err := leasepb.NewClusterServiceClient(n.public).Status(testContext(t), &leasepb.StatusRequest{})
	require.NoError(t, err)
	return resp
}

// formatMembers lists each member's ID, peer address, API address, role, health and applied index.
func formatMembers(s *leasepb.StatusResponse) string {
	var parts []string
	for _, m := range s.GetMembers() {
		parts = append(parts, fmt.Sprintf("%s %s %q %s %v %d",
			m.GetId(), m.GetPeerAddr(), m.GetApiAddr(), m.GetRole(), m.GetHealthy(), m.GetAppliedIndex()))
	}
	return strings.Join(parts, "; ")
}

// The status must compare the digests at index 16, the highest that all three nodes have.
func TestStatusOfHealthyCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader, follower := startPair(t)
		learner := start(t, "n3")
		leader.locked(func() { leader.digests = digests(8, 1, 16, 2, 24, 3) })
		follower.locked(func() { follower.digests, follower.peers["n3"] = digests(16, 2, 24, 3, 32, 4), learner.peer })
		learner.locked(func() { learner.digests, learner.leader = digests(8, 1, 16, 2), api.Leader{ID: "n1"} })
		s := clusterStatus(t, follower)
		want := `n1 p1:1 "n1:7201" leader true 42; n2 p2:1 "n2:7201" follower true 42; n3 p3:1 "n3:7201" learner true 42`
		if formatMembers(s) != want {
			t.Errorf("got  %s\nwant %s", formatMembers(s), want)
		}
		if s.GetClusterId() != "c-1" || s.GetLeader() != "n1" || s.GetTerm() != 7 || s.GetNowMs() != 1_000_000 {
			t.Errorf("Status = %v, want cluster c-1, leader n1, term 7 and time 1000000", s)
		}

		sum := "02" + strings.Repeat("00", 31)
		if s.GetDigestIndex() != 16 || fmt.Sprint(s.GetDigests()) != fmt.Sprintf("map[n1:%s n2:%s n3:%s]", sum, sum, sum) {
			t.Errorf("digests at %d: %v, want three equal digests at 16", s.GetDigestIndex(), s.GetDigests())
		}
	})
}

func TestLookupOfAddressesAsksNoOtherNodeOnceAllAreKnown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, follower := startPair(t)
		learner := start(t, "n3")
		follower.locked(func() { follower.peers["n3"] = learner.peer })
		lookUp := func(known ...string) (addrs []string) {
			follower.locked(func() {
				follower.members = slices.Clone(follower.members)
				for i, addr := range known {
					follower.members[i].APIAddr = addr
				}
			})
			request := &leasepb.StatusRequest{AddressesOnly: true}
			response, err := leasepb.NewClusterServiceClient(follower.public).Status(testContext(t), request)
			require.NoError(t, err)
			for _, m := range response.GetMembers() {
				addrs = append(addrs, m.GetId()+"="+m.GetApiAddr())
			}
			return addrs
		}
		require.Equal(t, []string{"n1=n1:7201", "n2=n2:7201", "n3=n3:7201"}, lookUp("a:1", "b:1", ""))
		require.Equal(t, []string{"n1=a:1", "n2=b:1", "n3=c:1"}, lookUp("a:1", "b:1", "c:1"))
		require.Equal(t, "n1:7201", clusterStatus(t, follower).GetMembers()[0].GetApiAddr(), "a whole status still asks")
	})
}

// A restarted node knows the leader before it has applied anything. Only the applied indexes of the
// others show that it lags.
func TestStatusReportsLaggingNodeUnhealthy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, c := range []struct {
			leaderIndex, followerIndex uint64 // applied
			healthy                    bool
		}{
			{leaderIndex: 42, followerIndex: 0}, // the follower has applied nothing
			{leaderIndex: 42, followerIndex: 1, healthy: true},
			{leaderIndex: 0, followerIndex: 0, healthy: true},
			{leaderIndex: 2000, followerIndex: 1000, healthy: true}, // it may be up to 1,000 entries behind
			{leaderIndex: 2000, followerIndex: 999},
			{leaderIndex: 999, followerIndex: 2000}, // a leader that has not opened its term
		} {
			leader, follower := startPair(t)
			leader.locked(func() { leader.applied, leader.digests = c.leaderIndex, digests(8, 1, 16, 2) })
			follower.locked(func() { follower.applied, follower.digests = c.followerIndex, nil })
			s := clusterStatus(t, follower)
			healthy := s.GetMembers()[0].GetHealthy() && s.GetMembers()[1].GetHealthy()
			if healthy != c.healthy || s.GetMembers()[1].GetAppliedIndex() != c.followerIndex {
				t.Errorf("%d and %d applied: %s, want the follower's index and healthy = %v",
					c.leaderIndex, c.followerIndex, formatMembers(s), c.healthy)
			}
			// Digests are compared at an index that all healthy nodes have. The follower has no digests, so there is
			// such an index only if the follower is unhealthy, and thus left out.
			compared, wantCompared := s.GetDigestIndex() > 0, !c.healthy
			if c.leaderIndex > c.followerIndex && compared != wantCompared {
				t.Errorf("%d and %d applied: digests are compared at %d, want a comparison only if the follower is unhealthy",
					c.leaderIndex, c.followerIndex, s.GetDigestIndex())
			}
		}
	})
}

// n1 never responds, and another node responds at the address of n3. Both must appear as unhealthy.
func TestStatusWorksWithoutPeers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startWith(t, "n2", func(_ *fakeNode, n *api.Config) { n.Condition = nil }) // the shortest timeout
		silent := n.listen(t)                                                           // never responds
		t.Cleanup(func() { _ = silent.Close() })
		imposter := start(t, "n7")
		n.locked(func() { n.peers["n1"], n.peers["n3"] = n.connect(t, silent.Addr().String()), imposter.peer })
		s := clusterStatus(t, n)
		want := `n1 p1:1 "" follower false 0; n2 p2:1 "n2:7201" follower false 42; n3 p3:1 "" learner false 0`
		if formatMembers(s) != want {
			t.Errorf("got  %s\nwant %s", formatMembers(s), want)
		}
		if s.GetLeader() != "" || s.GetDigestIndex() != 0 || len(s.GetDigests()) != 0 {
			t.Errorf("Status = %v, want no leader and no digests", s)
		}
	})
}

// n1 and n2 differ at index 8. The status must show that, although the unhealthy n3 has no digest there.
func TestStatusComparesOnlyHealthyDigests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader, follower := startPair(t)
		leader.locked(func() { leader.digests = digests(8, 1, 16, 2) })
		leaderless := start(t, "n3") // reachable, but has no leader
		leaderless.locked(func() { leaderless.digests = digests(24, 7) })
		follower.locked(func() { follower.digests, follower.peers["n3"] = digests(8, 9), leaderless.peer })
		if s := clusterStatus(t, follower); s.GetDigestIndex() != 8 || s.GetDigests()["n1"] == s.GetDigests()["n2"] {
			t.Errorf("divergence is not reported: %v", s)
		}
		// A healthy node without digests does prevent the comparison.
		follower.locked(func() { follower.digests = nil })
		if s := clusterStatus(t, follower); s.GetDigestIndex() != 0 || len(s.GetDigests()) != 0 {
			t.Errorf("Status = %v, want no digests", s)
		}
	})
}

func TestPeerPortReportsState(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader, _ := startPair(t)
		leader.locked(func() { leader.digests = digests(8, 1) })
		s, err := peerpb.NewPeerServiceClient(leader.peer).State(testContext(t), &peerpb.StateRequest{})
		if err != nil || s.GetId() != "n1" || s.GetApiAddr() != "n1:7201" || s.GetRole() != "leader" || !s.GetHealthy() ||
			s.GetTerm() != 7 || s.GetAppliedIndex() != 42 || len(s.GetDigests()) != 1 {
			t.Errorf("State = %v, %v, want healthy leader n1 in term 7 at index 42 with 1 digest", s, err)
		}
		_, err = peerpb.NewPeerServiceClient(leader.public).State(testContext(t), &peerpb.StateRequest{})
		if status.Code(err) != codes.Unimplemented {
			t.Errorf("PeerService on the API port: got %v, want Unimplemented", err)
		}
	})
}

func TestDefaultDeadlineIsApplied(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startLeader(t)
		left := make(chan time.Duration, 1)
		n.locked(func() {
			n.confirm = func(ctx context.Context) error {
				deadline, _ := ctx.Deadline()
				left <- time.Until(deadline)
				return nil
			}
		})
		require.NoError(t, errOf(n.leases.Get(context.Background(), &leasepb.GetRequest{Key: "k"})))
		if d := <-left; d <= 0 || d > 30*time.Second {
			t.Errorf("handler deadline is in %v, want the default timeout", d)
		}
	})
}

func TestRequestsAreCounted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader, follower := startPair(t)
		leader.locked(func() {
			leader.propose = func(context.Context, []protocol.Mutation) ([]protocol.Outcome, error) {
				return []protocol.Outcome{{Err: &lease.LostError{Record: lease.Record{Key: "k"}}}}, nil
			}
		})

		_, _ = follower.leases.Renew(testContext(t), renewal("k"))
		if got := requestCount(t, follower, "LeaseService/Renew", "LEASE_LOST"); got != 1 {
			t.Errorf("the receiving node counted %v requests, want 1", got)
		}

		if got := requestCount(t, leader, "LeaseService/Renew", "LEASE_LOST"); got != 0 {
			t.Errorf("the leader counted %v forwarded requests, want 0", got)
		}
		_, err := api.NewPublicServer(api.Config{}, nil, follower.registry)
		if err == nil {
			t.Error("the same metrics are registered twice")
		}
	})
}

// requestCount returns leasenode_requests_total of n.
func requestCount(t *testing.T, n *testNode, method, code string) float64 {
	t.Helper()
	families, err := n.registry.Gather()
	require.NoError(t, err)
	for _, family := range families {
		for _, m := range family.GetMetric() {
			labels := map[string]string{}
			for _, l := range m.GetLabel() {
				labels[l.GetName()] = l.GetValue()
			}
			if family.GetName() == "leasenode_requests_total" && labels["method"] == method && labels["code"] == code {
				return m.GetCounter().GetValue()
			}
		}
	}
	return 0
}

func TestLogsOmitUserDataAboveDebug(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log bytes.Buffer
		f := &fakeNode{id: "n1", leads: true, network: new(pipenet.Loopback)}
		node := api.Config{
			ID:      "n1",
			Backend: f.backend,
			Peers:   f,
			Logger:  hclog.New(&hclog.LoggerOptions{Output: &log, Level: hclog.Info}),
			Calls:   api.NewCallBudget(1 << 30),
		}

		server, err := api.NewPublicServer(node, api.NewHealth(node), prometheus.NewRegistry())
		require.NoError(t, err)
		conn := f.serve(t, server.Server)
		f.confirm = func(context.Context) error { return lease.ErrUnavailable }
		_, _ = leasepb.NewLeaseServiceClient(conn).Get(testContext(t), &leasepb.GetRequest{Key: "secret"})
		server.Stop()
		if log.Len() != 0 {
			t.Errorf("logged %q, want nothing", log.String())
		}
	})
}

func TestReflectionListsServices(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startLeader(t)
		ctx, cancel := context.WithCancel(testContext(t))
		defer cancel()
		stream, err := reflectionpb.NewServerReflectionClient(n.public).ServerReflectionInfo(ctx)
		require.NoError(t, err)
		require.NoError(t, stream.Send(&reflectionpb.ServerReflectionRequest{
			MessageRequest: &reflectionpb.ServerReflectionRequest_ListServices{},
		}))

		result, err := stream.Recv()
		require.NoError(t, err)
		var names []string
		for _, s := range result.GetListServicesResponse().GetService() {
			names = append(names, s.GetName())
		}

		for _, want := range []string{"leasenode.v1.LeaseService", "leasenode.v1.ClusterService", "grpc.health.v1.Health"} {
			if !strings.Contains(strings.Join(names, " "), want) {
				t.Errorf("%s is missing in %v", want, names)
			}
		}
	})
}

const (
	up   = healthpb.HealthCheckResponse_SERVING
	down = healthpb.HealthCheckResponse_NOT_SERVING
)

// healthOf returns the health status of a service on n.
func healthOf(t *testing.T, n *testNode, service string) healthpb.HealthCheckResponse_ServingStatus {
	t.Helper()
	resp, err := healthpb.NewHealthClient(n.public).Check(
		testContext(t),
		&healthpb.HealthCheckRequest{Service: service},
	)
	require.NoError(t, err)
	return resp.GetStatus()
}

func TestHealthTracksServingState(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		other := startLeader(t)
		n := start(t, "n2")
		// want waits until the whole server (the service "") and LeaseService report overall, and ClusterService
		// reports local. Only ClusterService works without a leader.
		want := func(what string, overall, local healthpb.HealthCheckResponse_ServingStatus) {
			t.Helper()
			polltest.Eventually(t, 20*time.Second, what, func() bool {
				return healthOf(t, n, "") == overall && healthOf(t, n, "leasenode.v1.LeaseService") == overall &&
					healthOf(t, n, "leasenode.v1.ClusterService") == local
			})
		}

		want("no leader is known", down, up)
		n.locked(func() { n.leader, n.peers["n1"] = api.Leader{ID: "n1"}, other.peer })
		want("another leads", up, up)
		n.locked(func() { n.leader = api.Leader{ID: "n2"} })
		want("elected but not ready", down, up)
		n.locked(func() { n.leads = true })
		want("it leads", up, up)
		n.health.Close()
		if healthOf(t, n, "") != down || healthOf(t, n, "leasenode.v1.ClusterService") != down {
			t.Error("still SERVING after Close")
		}
		n.health.Close()
	})
}

// A restarted node has applied 41 of the leader's 42 entries. LeaseService is up, because the node can forward
// requests. But the whole server (the service ""), for which rolling restarts wait, is down until the node has learned
// the leader's index and reached it.
func TestReadinessWaitsForCatchUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader := startLeader(t)
		n := startWith(t, "n2", func(f *fakeNode, _ *api.Config) { f.applied = 41 })
		n.locked(func() { n.leader = api.Leader{ID: "n1"} })
		polltest.Eventually(
			t,
			20*time.Second,
			"the node forwards requests",
			func() bool { return healthOf(t, n, "leasenode.v1.LeaseService") == up },
		)

		notReady := func(why string) {
			t.Helper()
			err := n.health.NotReady()
			if healthOf(t, n, "") != down || err == nil || !strings.HasPrefix(err.Error(), "catching up") {
				t.Errorf("%s: NotReady() = %v, want catching up and NOT_SERVING", why, err)
			}
		}

		notReady("leader index unknown")
		var dialed int
		n.locked(func() { n.peers["n1"], dialed = leader.peer, len(n.dialed) })
		polltest.Eventually(t, 20*time.Second, "the leader is queried", func() bool {
			n.mu.Lock()
			defer n.mu.Unlock()
			return len(n.dialed) > dialed
		})

		notReady("applied 41 of 42 entries")
		n.locked(func() { n.applied = 42 })
		polltest.Eventually(
			t,
			20*time.Second,
			"the node is ready",
			func() bool { return healthOf(t, n, "") == up && n.health.NotReady() == nil },
		)

		// The node has to catch up only once. After a later election, it is ready although it is far behind.
		leader.locked(func() { leader.applied = 100_000 })
		n.locked(func() { n.leader = api.Leader{} })
		polltest.Eventually(t, 20*time.Second, "no leader is known", func() bool { return healthOf(t, n, "") == down })
		n.locked(func() { n.leader = api.Leader{ID: "n1"} })
		polltest.Eventually(
			t,
			20*time.Second,
			"the node is ready again, regardless of lag",
			func() bool { return healthOf(t, n, "") == up },
		)
	})
}

func TestHealthCloseBeforeStart(t *testing.T) {
	f := &fakeNode{}
	h := api.NewHealth(api.Config{Backend: f.backend})
	h.Close()
	h.Start() // a no-op after Close
}
