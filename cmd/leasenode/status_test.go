package main

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/test/bubble"
	"github.com/leasenode/leasenode/lease"
)

// views has the status that each endpoint reports. An endpoint without one does not
// answer.
type views map[string]client.Status

func (v views) dial(endpoints []string, _ ...client.Option) (clusterClient, error) {
	return viewCluster{views: v, endpoints: endpoints}, nil
}

func (v views) run(args ...string) outcome {
	var stdout, stderr bytes.Buffer
	code := run(context.Background(), process{name: "leasenode", args: args, stdout: &stdout, stderr: &stderr, zone: time.UTC, dial: v.dial})
	return outcome{code, stdout.String(), stderr.String()}
}

type viewCluster struct {
	lease.Store
	lease.Watcher
	views     views
	endpoints []string
}

func (c viewCluster) Close() error { return nil }

func (c viewCluster) Settings(context.Context) (map[string]uint64, error) { return nil, nil }

func (c viewCluster) ChangeSettings(_ context.Context, changes map[string]uint64) (map[string]uint64, error) {
	return changes, nil
}

func (c viewCluster) Evict(context.Context, lease.EvictRequest) (lease.Result, error) {
	return lease.Result{}, nil
}

func (c viewCluster) Retire(_ context.Context, req lease.RetireRequest) ([]lease.Outcome, error) {
	return make([]lease.Outcome, len(req.Keys)), nil
}

func (c viewCluster) Backup(context.Context, io.Writer) error { return nil }

func (c viewCluster) Restore(context.Context, []byte) (lease.RestoreProgress, error) {
	return lease.RestoreProgress{}, nil
}

func (c viewCluster) Init(context.Context, lease.InitRequest) (lease.InitResult, error) {
	return lease.InitResult{ClusterID: "c1"}, nil
}

func (c viewCluster) ChangeMember(context.Context, lease.MemberChange) error { return nil }

func (c viewCluster) Waiters(context.Context, lease.WaitersRequest) (lease.WaitersPage, error) {
	return lease.WaitersPage{}, nil
}

func (c viewCluster) Health(context.Context) (client.Health, error) { return client.Health{}, nil }

func (c viewCluster) Status(ctx context.Context) (client.Status, error) {
	for _, endpoint := range c.endpoints {
		if status, ok := c.views[endpoint]; ok {
			return status, nil
		}
	}
	<-ctx.Done()
	return client.Status{}, fmt.Errorf("status: %w: %w", lease.ErrUnavailable, context.Cause(ctx))
}

// seen returns the status of a cluster of n1 to n3, at h1:1 to h3:1, of which some
// answer and some are healthy.
func seen(leader string, responding, healthy []string) client.Status {
	status := client.Status{ClusterID: "c", Leader: leader}
	for _, id := range []string{"n1", "n2", "n3"} {
		m := client.Member{ID: id, PeerAddr: id + ":9", Role: "follower"}
		if slices.Contains(responding, id) {
			m.APIAddr, m.AppliedIndex = "h"+id[1:]+":1", 7
		}
		m.Healthy = slices.Contains(healthy, id)
		status.Members = append(status.Members, m)
	}
	return status
}

// TestStatusPrefersLeader checks that status prefers a node that knows a leader, and
// that an endpoint that does not answer takes at most statusTimeout.
func TestStatusPrefersLeader(t *testing.T) {
	all := []string{"n1", "n2", "n3"}
	ignorant := seen("", all, all[1:])
	v := views{"h1:1": ignorant, "h2:1": ignorant, "h4:1": seen("n2", all, all), "h5:1": ignorant}
	bubble.Test(t, func(t *testing.T) {
		start := time.Now()
		for range 20 { // the answers come in any order
			got := v.run("status", "--endpoints", "h1:1,h2:1,h3:1,h4:1,h5:1", "-o", "json")
			if got.code != exitOK || !strings.Contains(got.stdout, `"leader":"n2"`) {
				t.Fatalf("%+v", got)
			}
		}
		if took := time.Since(start); took >= statusTimeout {
			t.Errorf("it took %v to find one that knows a leader", took)
		}
	})
}

func TestStatusWithoutLeader(t *testing.T) {
	all := []string{"n1", "n2", "n3"}
	cases := []struct {
		name string
		seen client.Status
		want []string
	}{
		{"the others know one", seen("", all, all[1:]), []string{
			"unknown: n1 knows no leader, but 2 of 3 nodes do",
			"n1    follower  no leader  7 ", "n2    follower  yes        7 ",
		}},
		{"an election", seen("", all[:2], nil), []string{
			"none: 2 of 3 nodes reachable; no leases are granted until they elect a leader",
			"n2    follower  no leader  7 ", "n3    -         down       - ",
		}},
		{"no majority", seen("", all[:1], nil), []string{"none: 1 of 3 nodes reachable; no leases are granted without a quorum"}},
	}
	for _, c := range cases {
		got := views{"h1:1": c.seen}.run("status", "--endpoints", "h1:1")
		for _, want := range c.want {
			if !strings.Contains(got.stdout, want) {
				t.Errorf("%s: no %q in\n%s", c.name, want, got.stdout)
			}
		}
		check(t, c.name+": code", got.code, exitUnavailable)
		check(t, c.name+": standard error", got.stderr, "")
		got = views{"h1:1": c.seen}.run("status", "--endpoints", "h1:1", "-o", "json")
		check(t, c.name+": code with JSON", got.code, exitUnavailable)
		check(t, c.name+": JSON", strings.HasPrefix(got.stdout, `{"cluster_id":"c","leader":"",`) && strings.Count(got.stdout, "\n") == 1, true)
	}
	check(t, "somebody leads", views{"h1:1": seen("n1", all, all[:1])}.run("status", "--endpoints", "h1:1").code, exitOK)
}

// TestStatusOfALeaderThatDoesNotServe checks that a named leader that is not healthy
// does not count, for the exit code and for the choice of the node.
func TestStatusOfALeaderThatDoesNotServe(t *testing.T) {
	all := []string{"n1", "n2", "n3"}
	elected, gone := seen("n2", all, []string{"n1", "n3"}), seen("n2", []string{"n1", "n3"}, []string{"n1", "n3"})
	alone := seen("n2", []string{"n1"}, []string{"n1"})
	for want, status := range map[string]client.Status{
		"leader   n2 (not serving): an election is in progress": elected,
		"n2    follower  not serving  7 ":                       elected,
		"leader   n2 (not responding)":                          gone,
		"n2    -         down ":                                 gone,
		"leader   none: 1 of 3 nodes reachable":                 alone,
	} {
		got := views{"h1:1": status}.run("status", "--endpoints", "h1:1")
		if got.code != exitUnavailable || !strings.Contains(got.stdout, want) {
			t.Errorf("no %q in %d\n%s", want, got.code, got.stdout)
		}
		got = views{"h1:1": status, "h2:1": seen("n3", all, all)}.run("status", "--endpoints", "h1:1,h2:1", "-o", "json")
		if got.code != exitOK || !strings.Contains(got.stdout, `"leader":"n3"`) {
			t.Errorf("another node knows better: %+v", got)
		}
	}
}

// TestStatusOfANodeThatCatchesUp checks that a node that is behind after its start does
// not count as one without a leader.
func TestStatusOfANodeThatCatchesUp(t *testing.T) {
	all := []string{"n1", "n2", "n3"}
	behind := func(leader string, healthy []string) string {
		status := seen(leader, all, healthy)
		status.Members[2].AppliedIndex = 0
		return views{"h1:1": status}.run("status", "--endpoints", "h1:1").stdout
	}
	for got, want := range map[string]string{
		behind("n1", all[:2]): "n3    follower  catching up  0 ",
		behind("", nil):       "n3    follower  no leader  0 ",
		views{"h1:1": seen("n1", all, all[:2])}.run("status", "--endpoints", "h1:1").stdout: "n3    follower  not serving  7 ",
	} {
		if !strings.Contains(got, want) {
			t.Errorf("no %q in\n%s", want, got)
		}
	}
}

func TestStatusShowsLatencyAndProblems(t *testing.T) {
	all := []string{"n1", "n2", "n3"}
	status := seen("n1", all, all[:2])
	status.CommitLatency, status.SafeTTL, status.Slow = time.Second, 6300*time.Millisecond, []string{"disk of n2"}
	status.Members[2].Problem = "disk full: details"
	got := views{"h1:1": status}.run("status", "--endpoints", "h1:1").stdout + views{"h1:1": status}.run("status", "--endpoints", "h1:1", "-o", "json").stdout
	for _, want := range []string{
		"latency  a commit takes 1s; renewals need a TTL of at least 6.3s, and more to survive a failover\nslow     disk of n2\nproblem  n3: disk full: details\n",
		"n3    follower  disk full  7 ",
		`"commit_latency_ms":1000,"safe_ttl_ms":6300,"slow":["disk of n2"]`,
		`"problem":"disk full: details"`,
	} {
		if !strings.Contains(got, want) {
			t.Errorf("no %q in\n%s", want, got)
		}
	}
}

func TestBadEndpoints(t *testing.T) {
	for _, bad := range []string{"foo", "http://127.0.0.1:1", "", "h:0", "h:x", ":1", "a:1,,b:1", "a:1, b:1"} {
		for _, command := range []string{"get k", "status", "acquire k --owner o", "bench"} {
			got := invocation{cluster: fakeCluster{}}.run(append(strings.Fields(command), "--endpoints", bad)...)
			check(t, command+" "+bad, got.code, exitUsage)
			if !strings.Contains(got.stderr, "host:port") {
				t.Error(got.stderr)
			}
		}
	}
	check(t, "IPv6", views{"[::1]:1": seen("n1", []string{"n1"}, []string{"n1"})}.run("status", "--endpoints", "[::1]:1").code, exitOK)
}

// TestStatusWhileBootstrap checks that status distinguishes a node that waits for others
// from one that is down, whichever node answers.
func TestStatusWhileBootstrap(t *testing.T) {
	of := func(id string, missing ...string) client.Status {
		s := seen("", []string{id}, nil)
		s.ClusterID, s.MissingPeers = "", missing
		return s
	}
	const endpoints = "h1:1,h2:1" // all that there are
	got := views{"h1:1": of("n1", "n2", "n3"), "h2:1": of("n2", "n1", "n3")}.run("status", "--endpoints", endpoints).stdout
	for _, want := range []string{"before init; waiting for n3\n", "n1    -     bootstrapping ", "n2    -     bootstrapping ", "n3    -     missing "} {
		if !strings.Contains(got, want) {
			t.Errorf("no %q in\n%s", want, got)
		}
	}
	got = views{"h1:1": of("n1", "n2"), "h2:1": of("n2", "n1")}.run("status", "--endpoints", endpoints).stdout
	for _, want := range []string{"all are reachable from here", "n2    -     bootstrapping ", "n3    -     bootstrapping "} {
		if !strings.Contains(got, want) {
			t.Errorf("met but not asked: no %q in\n%s", want, got)
		}
	}
	got = views{"h1:1": of("n1"), "h2:1": of("n2")}.run("status", "--endpoints", endpoints).stdout
	if !strings.Contains(got, `run "leasenode init"`) {
		t.Errorf("all have met:\n%s", got)
	}
	unlike := of("n1", "n2")
	unlike.Mismatches = []string{"--max-keys is 5 at n1 and 10 at n2"}
	got = views{"h1:1": unlike, "h2:1": of("n2", "n1")}.run("status", "--endpoints", endpoints).stdout
	if !strings.Contains(got, "--max-keys is 5 at n1 and 10 at n2; start all nodes with the same settings") {
		t.Errorf("not in what they differ:\n%s", got)
	}
	founded := views{"h1:1": of("n1", "n2"), "h2:1": seen("n2", []string{"n1", "n2"}, []string{"n2"})}.run("status", "--endpoints", endpoints).stdout
	if strings.Contains(founded, "bootstrapping") || !strings.Contains(founded, "n2") {
		t.Errorf("one knows that it is founded:\n%s", founded)
	}
}

func TestVersionsText(t *testing.T) {
	s := client.Status{EntryVersion: 2, Members: []client.Member{{ID: "n1", Version: "0.1.0"}, {ID: "n2", Version: "0.1.0"}, {ID: "n3"}}}
	check(t, "all the same", versionsText(s), "0.1.0; log entry version 2")
	s.Members[1].Version = "0.2.0"
	check(t, "during an upgrade", versionsText(s), "n1 0.1.0, n2 0.2.0; log entry version 2")
}
