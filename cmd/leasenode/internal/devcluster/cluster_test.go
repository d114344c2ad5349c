package devcluster

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/base/proccluster"
	"github.com/leasenode/leasenode/lease"
)

// fakeClient has a new status each time it is asked. A status without members stands for no
// answer, and the last status stays.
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

func configWith(statuses ...client.Status) Config {
	return Config{
		Plan:         Plan{initialized: true},
		StartTimeout: time.Minute,
		Dial:         func([]string) (Client, error) { return &fakeClient{statuses}, nil },
		Print:        func(string, ...any) {},
	}
}

// TestStartReportsNodeThatEnds checks that a node that ends while the cluster starts ends
// the start, with its reason.
func TestStartReportsNodeThatEnds(t *testing.T) {
	script := func(id, script string) node {
		return node{proccluster.Node{ID: id, Log: filepath.Join(t.TempDir(), "log")}, []string{"-c", script}}
	}
	nodes := []node{script("n1", "exec sleep 60"), script("n2", "echo leasenode: no room; exit 1")}
	c := &cluster{cfg: configWith(client.Status{}), exe: "/bin/sh", nodes: nodes, current: map[string]*run{}, ended: make(chan *run, 4)}
	_, err := c.startAll(t.Context())
	if err == nil || !strings.Contains(err.Error(), "exited during startup: exit status 1; last logged error: leasenode: no room") {
		t.Error(err)
	}
	if err := c.stopAll(); err != nil {
		t.Error(err)
	}
	for id, r := range c.current {
		if r.Running() {
			t.Errorf("%s still runs", id)
		}
	}
}

// TestMajorityText checks that the suggested command restarts all nodes that are down, and not
// only the one that ended last.
func TestMajorityText(t *testing.T) {
	for down, want := range map[string]string{
		"n2":    "2 of 3 nodes are running, the cluster is still available; to restart the rest: leasenode dev restart n2 --data-dir d",
		"n1 n3": "1 of 3 nodes are running, no quorum: no leases are granted; to restart the rest: leasenode dev restart n1 n3 --data-dir d",
	} {
		cfg := configWith(client.Status{})
		cfg.Plan.Dir = "d"
		cfg.CommandLine = func(words ...string) string { return "leasenode " + strings.Join(words, " ") }
		c := &cluster{cfg: cfg, exe: "/bin/sh", current: map[string]*run{}, ended: make(chan *run, 3)}
		for k := range 3 {
			n := node{proccluster.Node{ID: proccluster.NodeID(k), Log: filepath.Join(t.TempDir(), "log")}, []string{"-c", "exec sleep 60"}}
			c.nodes = append(c.nodes, n)
			if err := c.start(n); err != nil {
				t.Fatal(err)
			}
			if strings.Contains(down, n.ID) {
				_ = c.current[n.ID].Kill()
			}
		}
		expect(t, down, c.quorumText(t.Context()), want)
		if err := c.stopAll(); err != nil {
			t.Error(err)
		}
	}
}

// TestStartWaitsForAll checks that a cluster counts as ready when it has a leader and every
// node is healthy, not before.
func TestStartWaitsForAll(t *testing.T) {
	whole := client.Status{Leader: "n1", Members: []client.Member{{ID: "n1", Healthy: true}, {ID: "n2", Healthy: true}}}
	leaderless, half := whole, whole
	leaderless.Leader = ""
	half.Members = []client.Member{{ID: "n1", Healthy: true}, {ID: "n2"}}
	c := &cluster{cfg: configWith(client.Status{}, leaderless, half, whole), nodes: []node{{Node: proccluster.Node{ID: "n1"}}, {Node: proccluster.Node{ID: "n2"}}}}
	status, err := c.awaitReady(t.Context())
	if err != nil || !status.Members[1].Healthy || status.Leader != "n1" {
		t.Errorf("%+v, %v", status, err)
	}
}

// TestReadyTellsRoles checks that a node that asks to join is not taken for a member, also under the
// name of one that it is to replace.
func TestReadyTellsRoles(t *testing.T) {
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
	c := &cluster{cfg: cfg, exe: "/bin/sh", current: map[string]*run{}, ended: make(chan *run, 5)}
	for k := range 5 {
		c.nodes = append(c.nodes, node{proccluster.Node{ID: proccluster.NodeID(k), Log: filepath.Join(t.TempDir(), "log")}, []string{"-c", "exec sleep 60"}})
	}
	ready, err := c.startAll(t.Context())
	if err := errors.Join(err, c.stopAll()); err != nil {
		t.Error(err)
	}
	var roles []string
	for _, n := range ready.Nodes {
		roles = append(roles, n.Role)
	}
	expect(t, "roles", strings.Join(roles, " "), "follower leader pending learner pending")
}

// TestANewNodeIsReadyWhenTheLeaderKnowsIt checks that "member add" can follow "dev add" at once.
func TestANewNodeIsReadyWhenTheLeaderKnowsIt(t *testing.T) {
	before := client.Status{Leader: "n1", Members: []client.Member{{ID: "n1", APIAddr: "leader"}, {ID: "n2", APIAddr: "follower"}}}
	conn := before
	conn.Pending = []client.Member{{ID: "n3"}}
	clients := map[string]*fakeClient{
		"leader":   {[]client.Status{before, before, conn}},
		"follower": {[]client.Status{conn}},
		"new":      {[]client.Status{{}}},
	}
	cfg := configWith()
	cfg.Dial = func(endpoints []string) (Client, error) { return clients[endpoints[0]], nil }
	c := &cluster{cfg: cfg, exe: "/bin/sh", current: map[string]*run{}, ended: make(chan *run, 1)}
	if err := c.start(node{proccluster.Node{ID: "n3", APIAddr: "new", Log: filepath.Join(t.TempDir(), "log")}, []string{"-c", "exec sleep 60"}}); err != nil {
		t.Fatal(err)
	}
	err := c.awaitReadyNode(t.Context(), startReply{run: c.current["n3"], endpoints: []string{"follower", "leader"}})
	if err := errors.Join(err, c.stopAll()); err != nil {
		t.Error(err)
	}
	if status, _ := clients["leader"].Status(t.Context()); !isPending(status, "n3") {
		t.Error("the node is ready before the leader knows of it")
	}
}

// TestLogsAreBounded checks that a node that writes on and on takes up no more than its two logs.
func TestLogsAreBounded(t *testing.T) {
	log := filepath.Join(t.TempDir(), "log")
	c := &cluster{cfg: configWith(client.Status{}), exe: "/bin/sh", current: map[string]*run{}, ended: make(chan *run, 1), logs: logLimits{bytes: 1000, interval: time.Millisecond}}
	if err := c.start(node{proccluster.Node{ID: "n1", Log: log}, []string{"-c", "while :; do echo a line of a log; sleep 0.001; done"}}); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	watched := make(chan struct{})
	go func() { defer close(watched); c.watch(ctx) }()
	var last time.Time
	rotations := 0
	for deadline := time.Now().Add(time.Minute); rotations < 3; time.Sleep(time.Millisecond) {
		if info, err := os.Stat(log + ".1"); err == nil && info.ModTime() != last {
			rotations, last = rotations+1, info.ModTime()
		}
		if time.Now().After(deadline) {
			t.Fatalf("the log was rotated %d times", rotations)
		}
	}
	cancel()
	<-watched
	if err := c.stopAll(); err != nil {
		t.Error(err)
	}
}
