package main

import (
	"strings"
	"testing"
	"time"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/lease"
)

func TestMemberList(t *testing.T) {
	status := twoOfThree()
	status.Members = append(status.Members, client.Member{ID: "n4", PeerAddr: "h4:2", APIAddr: "h4:1", Role: "learner", Healthy: true, AppliedIndex: 7, Version: "9.8.7"})
	status.Pending = []client.Member{{ID: "n5", PeerAddr: "h5:2", APIAddr: "h5:1"}}
	got := invocation{cluster: fakeCluster{status: status}}.run("member", "list")
	if !strings.Contains(got.stdout, "9.8.7") {
		t.Errorf("no version in %+v", got)
	}
	status.Leader = "n1"
	table := invocation{cluster: fakeCluster{status: status}}.run("status")
	for _, want := range []string{"n4    learner ", "n5    pending "} {
		for _, got := range []outcome{got, table} {
			if got.code != exitOK || !strings.Contains(got.stdout, want) || got.stderr != "" {
				t.Errorf("%q is not in %+v", want, got)
			}
		}
	}
	status.Members = status.Members[1:]
	if got := (invocation{cluster: fakeCluster{status: status}}).run("member", "list"); !strings.Contains(got.stderr, "2 voters tolerate no more failures than 1") {
		t.Errorf("%+v", got)
	}
}

// A learner gets its vote when it has caught up for a while, and not in a moment in between.
func TestCatchingUp(t *testing.T) {
	a := &app{process: process{stderr: new(strings.Builder)}}
	status := func(applied uint64, role string) client.Status {
		return client.Status{Members: []client.Member{{ID: "n1", Role: "leader", AppliedIndex: 5000}, {ID: "n4", Role: role, AppliedIndex: applied}}}
	}
	p := learnerProgress{app: a, id: "n4"}
	if p.done(status(0, "learner")) || p.done(status(4500, "learner")) || p.since.IsZero() {
		t.Error("it has a vote at once")
	}
	if p.done(status(100, "learner")) || !p.since.IsZero() {
		t.Error("it fell behind, and that did not count")
	}
	p.done(status(4999, "learner"))
	p.since = p.since.Add(-caughtUpTime - time.Second)
	if !p.done(status(4999, "learner")) || !p.done(status(0, "follower")) {
		t.Error("it has caught up, or is a voter, and is waited for")
	}
	if text := a.stderr.(*strings.Builder).String(); !strings.Contains(text, "n4 is catching up: 0 of 5000 log entries applied") {
		t.Errorf("%q", text)
	}
}

// TestReplaceOfAHealthyMember checks that a replacement that finds nothing to do says so.
func TestReplaceOfAHealthyMember(t *testing.T) {
	status := twoOfThree()
	for _, pending := range [][]client.Member{nil, {{ID: "n2"}}} {
		status.Pending = pending
		got := invocation{cluster: fakeCluster{status: status}}.run("member", "replace", "n2")
		if said := strings.Contains(got.stderr, "nothing was replaced: n2 is a healthy voter"); got.code != exitOK || said != (pending == nil) {
			t.Errorf("with %d pending: %+v", len(pending), got)
		}
	}
}

// A node may not know of a new learner yet. One that was known and is gone never catches up.
func TestALearnerThatIsRemovedIsNotWaitedFor(t *testing.T) {
	p := learnerProgress{app: &app{process: process{stderr: new(strings.Builder)}}, id: "n4"}
	members := []client.Member{{ID: "n1", Role: "leader", AppliedIndex: 5000}, {ID: "n4", Role: "learner"}}
	with, without := client.Status{Members: members}, client.Status{Members: members[:1]}
	if p.done(without) || p.done(with) {
		t.Error("it is not waited for")
	}
	if !p.done(without) {
		t.Error("it is waited for after its removal")
	}
}

// TestAChangeThatIsMadeSucceedsWithoutAList checks that the status after a change does not decide
// whether the command has succeeded.
func TestAChangeThatIsMadeSucceedsWithoutAList(t *testing.T) {
	silent := invocation{cluster: fakeCluster{statusErr: lease.ErrUnavailable}}
	for _, args := range []string{"transfer n2", "promote n2", "demote n2", "remove n2", "add n4 --learner"} {
		got := silent.run(strings.Fields("member " + args)...)
		if got.code != exitOK || got.stdout != "" || !strings.Contains(got.stderr, "the change succeeded, but listing the members failed") {
			t.Errorf("%s: %+v", args, got)
		}
	}
	got := silent.run("member", "transfer", "n2", "-o", "json")
	check(t, "JSON", strings.Join(strings.Fields(got.stdout), ""), `{"members":null,"pending":null}`)
	check(t, "list", silent.run("member", "list").code, exitUnavailable)
}
