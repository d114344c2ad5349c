package devcluster

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/base/proccluster"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/lease"
)

// In these tests, shell scripts stand in for the nodes' processes, and a fakeClient reports their status.

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// fakeClient returns its statuses in order, and repeats the last one. A status without members
// means that the node is unavailable.
type fakeClient struct{ statuses []client.Status }

func (c *fakeClient) Status(context.Context) (client.Status, error) {
	status := c.statuses[0]
	if len(c.statuses) > 1 {
		c.statuses = c.statuses[1:]
	}
	if len(status.Members) == 0 {
		return status, lease.ErrUnavailable
	}
	return status, nil
}

func (c *fakeClient) Get(context.Context, lease.GetRequest) (lease.Result, error) {
	return lease.Result{}, lease.ErrUnavailable
}

func (c *fakeClient) Init(context.Context, lease.InitRequest) (lease.InitResult, error) {
	return lease.InitResult{}, &lease.InitError{Problem: "dev must not initialize a directory twice"}
}

func (c *fakeClient) Close() error { return nil }

// configWith returns the configuration of an initialized cluster whose clients report the statuses in order.
func configWith(statuses ...client.Status) Config {
	return Config{
		Plan:         Plan{initialized: true},
		StartTimeout: polltest.Limit(),
		Dial:         func([]string) (Client, error) { return &fakeClient{statuses}, nil },
		Print:        func(string, ...any) {},
	}
}

// keepRunning is the script of a node that runs until it is stopped.
const keepRunning = "exec sleep 3000"

// shellNode returns a node that runs a shell script, in a cluster from shellCluster.
func shellNode(t *testing.T, id, script string) node {
	return node{ID: id, Log: filepath.Join(t.TempDir(), "log"), args: []string{"-c", script}}
}

// shellCluster returns a cluster without nodes, which can queue the exits of maxExits processes.
func shellCluster(cfg Config, maxExits int) *cluster {
	return &cluster{cfg: cfg, exe: "/bin/sh", current: map[string]*nodeRun{}, exits: make(chan *nodeRun, maxExits)}
}

func TestStartReportsNodeExit(t *testing.T) {
	c := shellCluster(configWith(client.Status{}), 4)
	c.nodes = []node{shellNode(t, "n1", keepRunning), shellNode(t, "n2", "echo leasenode: disk full; exit 1")}
	_, err := c.startAll(t.Context())
	assert.ErrorContains(t, err, "exited during startup: exit status 1; last logged error: leasenode: disk full")
	assert.NoError(t, c.stopAll())
	for id, r := range c.current {
		if r.Running() {
			t.Errorf("%s is still running after stopAll", id)
		}
	}
}

// TestQuorumText checks that the suggested command restarts all nodes that are down, and not
// only the one that exited last.
func TestQuorumText(t *testing.T) {
	for down, want := range map[string]string{
		"n2":    "2 of 3 nodes are running, the cluster is still available; to restart the rest: leasenode dev restart n2 --data-dir d",
		"n1 n3": "1 of 3 nodes are running, no quorum: no leases are granted; to restart the rest: leasenode dev restart n1 n3 --data-dir d",
	} {
		cfg := configWith(client.Status{})
		cfg.Plan.Dir = "d"
		cfg.CommandLine = func(words ...string) string { return "leasenode " + strings.Join(words, " ") }
		c := shellCluster(cfg, 3)
		for k := range 3 {
			n := shellNode(t, proccluster.NodeID(k), keepRunning)
			c.nodes = append(c.nodes, n)
			require.NoError(t, c.start(n))
			if strings.Contains(down, n.ID) {
				_ = c.current[n.ID].Kill()
			}
		}
		assert.Equal(t, want, c.quorumText(t.Context()), down)
		assert.NoError(t, c.stopAll())
	}
}

// TestStartWaitsForAll checks that a cluster counts as ready when it has a leader and every
// node is healthy, not before.
func TestStartWaitsForAll(t *testing.T) {
	healthy := client.Status{Leader: "n1", Members: []client.Member{{ID: "n1", Healthy: true}, {ID: "n2", Healthy: true}}}
	leaderless, degraded := healthy, healthy
	leaderless.Leader = ""
	degraded.Members = []client.Member{{ID: "n1", Healthy: true}, {ID: "n2"}}
	c := &cluster{
		cfg:   configWith(client.Status{}, leaderless, degraded, healthy),
		nodes: []node{{ID: "n1"}, {ID: "n2"}},
	}
	status, err := c.awaitReady(t.Context())
	if err != nil || !status.Members[1].Healthy || status.Leader != "n1" {
		t.Errorf("awaitReady() = %+v, %v, want a leader and healthy members", status, err)
	}
}

// A joining node is reported as pending, even if it has the ID of the member that it replaces.
func TestReadyReportsRoles(t *testing.T) {
	status := client.Status{
		Leader: "n2",
		Members: []client.Member{
			{ID: "n1", Role: "follower", Healthy: true},
			{ID: "n2", Role: "leader", Healthy: true},
			{ID: "n3", Role: "follower"},
			{ID: "n4", Role: "learner", Healthy: true},
		},
		Pending: []client.Member{{ID: "n3"}, {ID: "n5"}},
	}
	cfg := configWith(status)
	c := shellCluster(cfg, 5)
	for k := range 5 {
		c.nodes = append(c.nodes, shellNode(t, proccluster.NodeID(k), keepRunning))
	}
	ready, err := c.startAll(t.Context())
	assert.NoError(t, errors.Join(err, c.stopAll()))
	var roles []string
	for _, n := range ready.Nodes {
		roles = append(roles, n.Role)
	}
	assert.Equal(t, "follower leader pending learner pending", strings.Join(roles, " "), "roles")
}

// "member add" must succeed immediately after "dev add", so "dev add" has to wait until the leader lists the new node
// as pending. Here the follower lists it at once, but the leader only from its third status on.
func TestAddWaitsUntilLeaderListsNode(t *testing.T) {
	before := client.Status{Leader: "n1", Members: []client.Member{{ID: "n1", APIAddr: "leader"}, {ID: "n2", APIAddr: "follower"}}}
	after := before
	after.Pending = []client.Member{{ID: "n3"}}
	clients := map[string]*fakeClient{
		"leader":   {[]client.Status{before, before, after}},
		"follower": {[]client.Status{after}},
		"new":      {[]client.Status{{}}},
	}
	cfg := configWith()
	cfg.Dial = func(endpoints []string) (Client, error) { return clients[endpoints[0]], nil }
	c := shellCluster(cfg, 1)
	added := shellNode(t, "n3", keepRunning)
	added.APIAddr = "new"
	require.NoError(t, c.start(added))
	err := c.awaitReadyNode(t.Context(), startReply{run: c.current["n3"], endpoints: []string{"follower", "leader"}})
	assert.NoError(t, errors.Join(err, c.stopAll()))
	if status, _ := clients["leader"].Status(t.Context()); !isPending(status, "n3") {
		t.Error("the node is ready before the leader knows of it")
	}
}

// TestLogsAreBounded checks that a growing log is rotated repeatedly.
func TestLogsAreBounded(t *testing.T) {
	n := shellNode(t, "n1", "while :; do echo a line of a log; sleep 0.001; done")
	c := shellCluster(configWith(client.Status{}), 1)
	c.logs = logLimits{bytes: 1000, interval: time.Millisecond}
	require.NoError(t, c.start(n))
	ctx, cancel := context.WithCancel(t.Context())
	watched := make(chan struct{})
	go func() { defer close(watched); c.watch(ctx) }()

	// Each rotation replaces the file with the suffix ".1", which changes its modification time.
	var last time.Time
	rotations := 0
	for deadline := time.Now().Add(polltest.Limit()); rotations < 3; time.Sleep(time.Millisecond) {
		if info, err := os.Stat(n.Log + ".1"); err == nil && info.ModTime() != last {
			rotations, last = rotations+1, info.ModTime()
		}
		if time.Now().After(deadline) {
			t.Fatalf("the log was rotated %d times, want 3", rotations)
		}
	}
	cancel()
	<-watched
	assert.NoError(t, c.stopAll())
}
