package cluster_test

import (
	"context"
	"os"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/jepsen-like/internal/cluster"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// waitTimeout limits every wait, and allows for a busy machine.
const waitTimeout = 90 * time.Second

// fixture is a cluster with its recorded events.
type fixture struct {
	*cluster.Cluster
	t *testing.T

	mu     sync.Mutex
	events []history.NodeEvent
}

// start returns a cluster that serves. It has three leasenode processes, unless change configures it
// otherwise. If the test fails, the end of each node's log is printed.
func start(t *testing.T, change func(*testing.T, *cluster.Config)) *fixture {
	t.Helper()
	usesRealCluster(t)
	s := &fixture{t: t}
	cfg := cluster.Config{Dir: t.TempDir(), Nodes: 3, Program: cluster.Leasenode, Binary: binaries.Leasenode(t), OnEvent: func(e history.NodeEvent) {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.events = append(s.events, e)
	}}
	change(t, &cfg)
	var err error
	s.Cluster, err = cluster.Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		assert.NoError(t, s.Close())
		if t.Failed() {
			for i := range s.Nodes() {
				log, _ := os.ReadFile(s.Log(i))
				t.Logf("%s", log[max(0, len(log)-3000):])
			}
		}
	})
	s.awaitReady()
	return s
}

// usesRealCluster keeps a test out of the short run.
func usesRealCluster(t *testing.T) {
	t.Helper()
	testsize.Full(t, "runs nodes on the real clock")
}

func defaults(*testing.T, *cluster.Config) {}

// useChaosnode selects the build of the node that supports clock and disk faults.
func useChaosnode(t *testing.T, c *cluster.Config) {
	c.Program, c.Binary = cluster.Chaosnode, binaries.Chaosnode(t)
}

func (s *fixture) ctx() context.Context {
	ctx, cancel := context.WithTimeout(s.t.Context(), waitTimeout)
	s.t.Cleanup(cancel)
	return ctx
}

func (s *fixture) awaitReady() {
	s.t.Helper()
	require.NoError(s.t, s.Ready(s.ctx()))
}

func (s *fixture) eventually(what string, ok func() bool) {
	s.t.Helper()
	if !polltest.Until(waitTimeout, ok) {
		s.t.Fatalf("not within %v: %s; events: %+v", waitTimeout, what, s.recorded())
	}
}

func (s *fixture) recorded() []history.NodeEvent {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.events)
}

// awaitLeader waits until any node is the leader, and returns it.
func (s *fixture) awaitLeader() int {
	s.t.Helper()
	const noNode = -1
	return s.awaitLeaderOtherThan(noNode)
}

// awaitLeaderOtherThan waits until a node other than except is the leader.
func (s *fixture) awaitLeaderOtherThan(except int) int {
	s.t.Helper()
	leader := -1
	s.eventually("another node is the leader", func() bool {
		node, ok := s.Leader(s.t.Context())
		leader = node
		return ok && node != except
	})
	return leader
}

func (s *fixture) client(endpoints ...string) *client.Client {
	s.t.Helper()
	client, err := client.Dial(endpoints, client.WithFixedEndpoints())
	require.NoError(s.t, err)
	s.t.Cleanup(func() { _ = client.Close() })
	return client
}

func (s *fixture) acquire(client *client.Client, key string) lease.Result {
	s.t.Helper()
	result, err := client.Acquire(s.ctx(), lease.AcquireRequest{Key: key, Owner: "owner", TTL: time.Hour})
	require.NoError(s.t, err)
	return result
}

// eventKinds returns what happened to a node, in order. It omits elections, which can happen at any time.
func (s *fixture) eventKinds(node int) []string {
	var eventKinds []string
	for _, e := range s.recorded() {
		isElection := e.What == history.BecameLeader || e.What == history.LostLeadership
		if e.Node == s.Names()[node] && !isElection {
			eventKinds = append(eventKinds, e.What)
		}
	}
	return eventKinds
}

// awaitExit waits for a node to exit, and returns the event's detail.
func (s *fixture) awaitExit(node int) string {
	s.t.Helper()
	detail := ""
	s.eventually("the node exits", func() bool {
		for _, e := range s.recorded() {
			if e.Node == s.Names()[node] && e.What == "exited" {
				detail = e.Detail
			}
		}
		return detail != ""
	})
	return detail
}

func (s *fixture) status(client *client.Client) client.Status {
	s.t.Helper()
	status, err := client.Status(s.ctx())
	require.NoError(s.t, err)
	return status
}
