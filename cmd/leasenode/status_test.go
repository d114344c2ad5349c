package main

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/lease"
)

// views maps endpoints to the status that they report. Other endpoints do not respond.
type views map[string]client.Status

func (v views) dial(endpoints []string, _ ...client.Option) (clusterClient, error) {
	return viewCluster{views: v, endpoints: endpoints}, nil
}

func (v views) run(args ...string) outcome {
	var stdout, stderr bytes.Buffer
	code := run(context.Background(), process{name: "leasenode", args: args, stdout: &stdout, stderr: &stderr, zone: time.UTC, dial: v.dial})
	return outcome{code, stdout.String(), stderr.String()}
}

// viewCluster is a client that returns the view of its first endpoint that has one. Without any, it hangs.
type viewCluster struct {
	fakeCluster
	views     views
	endpoints []string
}

func (c viewCluster) Status(ctx context.Context) (client.Status, error) {
	for _, endpoint := range c.endpoints {
		if status, ok := c.views[endpoint]; ok {
			return status, nil
		}
	}
	<-ctx.Done()
	return client.Status{}, fmt.Errorf("status: %w: %w", lease.ErrUnavailable, context.Cause(ctx))
}

// clusterStatus returns one node's view of n1 to n3, which are at h1:1 to h3:1. leader is "" if that node knows none.
// The responding nodes have an address and the applied index 7. The healthy ones also know a leader and can serve.
//
// Tests match parts of the printed table, whose columns begin with NODE, ROLE, HEALTHY and APPLIED.
func clusterStatus(leader string, responding, healthy []string) client.Status {
	status := client.Status{ClusterID: "c", Leader: leader}
	for _, id := range []string{"n1", "n2", "n3"} {
		m := client.Member{ID: id, PeerAddr: id + ":9", Role: "follower"}
		if slices.Contains(responding, id) {
			m.APIAddr = "h" + id[1:] + ":1"
			m.AppliedIndex = 7
		}
		m.Healthy = slices.Contains(healthy, id)
		status.Members = append(status.Members, m)
	}
	return status
}

// Of five endpoints, only h4 knows the leader, and h3 hangs. Status must print the view of h4 without waiting for h3.
// The test runs in virtual time, so a single such wait would show as a full statusTimeout.
func TestStatusPrefersLeader(t *testing.T) {
	all := []string{"n1", "n2", "n3"}
	leaderless := clusterStatus("", all, all[1:])
	v := views{"h1:1": leaderless, "h2:1": leaderless, "h4:1": clusterStatus("n2", all, all), "h5:1": leaderless}
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		for range 20 { // responses arrive in any order
			got := v.run("status", "--endpoints", "h1:1,h2:1,h3:1,h4:1,h5:1", "-o", "json")
			if got.code != exitOK || !strings.Contains(got.stdout, `"leader":"n2"`) {
				t.Fatalf("status = %+v, want success with leader n2", got)
			}
		}
		if took := time.Since(start); took >= statusTimeout {
			t.Errorf("status took %v, want less than statusTimeout", took)
		}
	})
}

func TestStatusWithoutLeader(t *testing.T) {
	all := []string{"n1", "n2", "n3"}
	withLearner := clusterStatus("", all[:2], nil)
	withLearner.Members[1].Role = "learner"
	cases := []struct {
		name string
		seen client.Status
		want []string
	}{
		{"peers know the leader", clusterStatus("", all, all[1:]), []string{
			"unknown: n1 knows no leader, but 2 of 3 voters do",
			"n1    follower  no leader  7 ", "n2    follower  yes        7 ",
		}},
		{"election", clusterStatus("", all[:2], nil), []string{
			"none: 2 of 3 voters reachable; no leases are granted until they elect a leader",
			"n2    follower  no leader  7 ", "n3    -         down       - ",
		}},
		{"a learner does not make a quorum", withLearner, []string{
			"none: 1 of 2 voters reachable; no leases are granted without a quorum",
		}},
		{"no quorum", clusterStatus("", all[:1], nil), []string{"none: 1 of 3 voters reachable; no leases are granted without a quorum"}},
	}
	for _, c := range cases {
		got := views{"h1:1": c.seen}.run("status", "--endpoints", "h1:1")
		for _, want := range c.want {
			if !strings.Contains(got.stdout, want) {
				t.Errorf("%s: no %q in\n%s", c.name, want, got.stdout)
			}
		}
		assert.Equal(t, strings.Contains(got.stdout, "without a quorum"), strings.Contains(got.stdout, "Recover from quorum loss"), c.name)
		assert.Equal(t, exitUnavailable, got.code, c.name+": code")
		assert.Empty(t, got.stderr, c.name+": standard error")
		got = views{"h1:1": c.seen}.run("status", "--endpoints", "h1:1", "-o", "json")
		assert.Equal(t, exitUnavailable, got.code, c.name+": code with JSON")
		assert.True(t, strings.HasPrefix(got.stdout, `{"cluster_id":"c","leader":"",`) && strings.Count(got.stdout, "\n") == 1, c.name+": JSON")
	}
	assert.Equal(t, exitOK, views{"h1:1": clusterStatus("n1", all, all[:1])}.run("status", "--endpoints", "h1:1").code, "there is a leader")
}

// The queried node names n2 as the leader, but n2 is newly elected or unreachable. Status must exit as if there were no
// leader, and must prefer another endpoint that knows a healthy one.
func TestStatusWithUnhealthyLeader(t *testing.T) {
	all := []string{"n1", "n2", "n3"}
	elected := clusterStatus("n2", all, []string{"n1", "n3"})
	gone := clusterStatus("n2", []string{"n1", "n3"}, []string{"n1", "n3"})
	alone := clusterStatus("n2", []string{"n1"}, []string{"n1"})
	for want, status := range map[string]client.Status{
		"leader    n2 (not serving): an election is in progress": elected,
		"n2    follower  not serving  7 ":                        elected,
		"leader    n2 (not responding)":                          gone,
		"n2    -         down ":                                  gone,
		"leader    none: 1 of 3 voters reachable":                alone,
	} {
		got := views{"h1:1": status}.run("status", "--endpoints", "h1:1")
		if got.code != exitUnavailable || !strings.Contains(got.stdout, want) {
			t.Errorf("status: want exitUnavailable and %q, got exit code %d and\n%s", want, got.code, got.stdout)
		}
		got = views{"h1:1": status, "h2:1": clusterStatus("n3", all, all)}.run("status", "--endpoints", "h1:1,h2:1", "-o", "json")
		if got.code != exitOK || !strings.Contains(got.stdout, `"leader":"n3"`) {
			t.Errorf("status did not prefer the node with a healthy leader: %+v", got)
		}
	}
}

// n3 responds, but is unhealthy. The reason shown is "catching up" only if it is behind and there is a leader.
func TestStatusWithLaggingNode(t *testing.T) {
	all := []string{"n1", "n2", "n3"}
	printed := func(status client.Status) string {
		return views{"h1:1": status}.run("status", "--endpoints", "h1:1").stdout
	}
	withN3Behind := func(status client.Status) client.Status {
		status.Members[2].AppliedIndex = 0
		return status
	}
	assert.Contains(t, printed(withN3Behind(clusterStatus("n1", all, all[:2]))), "n3    follower  catching up  0 ")
	assert.Contains(t, printed(withN3Behind(clusterStatus("", all, nil))), "n3    follower  no leader  0 ")
	assert.Contains(t, printed(clusterStatus("n1", all, all[:2])), "n3    follower  not serving  7 ")
}

func TestStatusShowsLatencyAndProblems(t *testing.T) {
	all := []string{"n1", "n2", "n3"}
	status := clusterStatus("n1", all, all[:2])
	status.CommitLatency = time.Second
	status.SafeTTL = 6300 * time.Millisecond
	status.Slow = []string{"disk of n2"}
	status.Members[2].Problem = "disk full: details"
	v := views{"h1:1": status}
	got := v.run("status", "--endpoints", "h1:1").stdout + v.run("status", "--endpoints", "h1:1", "-o", "json").stdout
	for _, want := range []string{
		"latency   a commit takes 1s; renewals need a TTL of at least 6.3s, and more to survive a failover\nslow      disk of n2\nproblem   n3: disk full: details\n",
		"n3    follower  disk full  7 ",
		`"commit_latency_ms":1000,"safe_ttl_ms":6300,"slow":["disk of n2"]`,
		`"problem":"disk full: details"`,
	} {
		assert.Contains(t, got, want)
	}
}

func TestEndpointsAreValidated(t *testing.T) {
	for _, bad := range []string{"foo", "https://127.0.0.1:1", "", " , ", "h:0", "h:x", ":1", "[a:1,b:1]", "a:1\nb"} {
		for _, command := range []string{"get k", "status", "acquire k --owner o", "bench"} {
			got := invocation{cluster: fakeCluster{}}.run(append(strings.Fields(command), "--endpoints", bad)...)
			assert.Equal(t, exitUsage, got.code, command+" "+bad)
			assert.Contains(t, got.stderr, "host:port")
		}
	}
	assert.Equal(t, exitOK, views{"[::1]:1": clusterStatus("n1", []string{"n1"}, []string{"n1"})}.run("status", "--endpoints", "[::1]:1").code, "IPv6")
}

// TestStatusDuringBootstrap checks that status distinguishes a node that waits for others
// from one that is down, whichever node responds.
func TestStatusDuringBootstrap(t *testing.T) {
	// beforeInit returns the view of the node id before "leasenode init". It knows only its own client address, and is
	// still waiting for the missing peers.
	beforeInit := func(id string, missing ...string) client.Status {
		s := clusterStatus("", []string{id}, nil)
		s.ClusterID = ""
		s.MissingPeers = missing
		return s
	}
	// printed returns the output of status, if n1 and n2 are the endpoints and have these views.
	printed := func(ofN1, ofN2 client.Status) string {
		return views{"h1:1": ofN1, "h2:1": ofN2}.run("status", "--endpoints", "h1:1,h2:1").stdout
	}

	// n1 and n2 have not met each other, but both respond. Only n3 is really missing.
	got := printed(beforeInit("n1", "n2", "n3"), beforeInit("n2", "n1", "n3"))
	for _, want := range []string{"before init; waiting for n3\n", "n1    -     bootstrapping ", "n2    -     bootstrapping ", "n3    -     missing "} {
		assert.Contains(t, got, want)
	}

	// Both have met n3, so it is running, although it is not an endpoint.
	got = printed(beforeInit("n1", "n2"), beforeInit("n2", "n1"))
	for _, want := range []string{"all are reachable from here", "n2    -     bootstrapping ", "n3    -     bootstrapping "} {
		if !strings.Contains(got, want) {
			t.Errorf("connected peer that is not an endpoint: no %q in\n%s", want, got)
		}
	}

	// All nodes have met.
	got = printed(beforeInit("n1"), beforeInit("n2"))
	assert.Contains(t, got, "if it replaces a lost one, whose holders may still run, restore it instead")
	if !strings.Contains(got, `run "leasenode init"`) {
		t.Errorf("status does not suggest init:\n%s", got)
	}

	// n1 and n2 have different settings.
	mismatched := beforeInit("n1", "n2")
	mismatched.Mismatches = []string{"--max-keys is 5 at n1 and 10 at n2"}
	got = printed(mismatched, beforeInit("n2", "n1"))
	if !strings.Contains(got, "--max-keys is 5 at n1 and 10 at n2; start all nodes with the same settings") {
		t.Errorf("status does not show the mismatch:\n%s", got)
	}

	// n2 already belongs to the cluster.
	bootstrapped := printed(beforeInit("n1", "n2"), clusterStatus("n2", []string{"n1", "n2"}, []string{"n2"}))
	if strings.Contains(bootstrapped, "bootstrapping") || !strings.Contains(bootstrapped, "n2") {
		t.Errorf("status did not prefer the bootstrapped node:\n%s", bootstrapped)
	}
}

func TestVersionsText(t *testing.T) {
	s := client.Status{EntryVersion: 2, Members: []client.Member{{ID: "n1", Version: "0.1.0"}, {ID: "n2", Version: "0.1.0"}, {ID: "n3"}}}
	assert.Equal(t, "0.1.0; log entry version 2", versionsText(s), "all the same")
	s.Members[1].Version = "0.2.0"
	assert.Equal(t, "n1 0.1.0, n2 0.2.0; log entry version 2", versionsText(s), "during an upgrade")
}

// Before bootstrap, each node knows only its own priority.
func TestStatusCombinesPrioritiesBeforeBootstrap(t *testing.T) {
	viewOf := func(i int) view {
		members := []client.Member{{ID: "n1"}, {ID: "n2"}, {ID: "n3"}}
		members[i].APIAddr, members[i].Priority = "h:1", 10
		return view{Members: members}
	}
	v := viewOf(0)
	v.improveWith(viewOf(1))
	var out strings.Builder
	printStatus(&out, v)
	assert.Regexp(t, `PRIORITY\nn1 .* 10\nn2 .* 10\nn3 .* -\n`, out.String())
}
