package main

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/lease"
)

// A new node is first "pending", then a "learner", which receives the log but does not vote, and finally a voter.
// twoOfThree returns the status of the voters n1 to n3, of which n3 is down.

// Both "member list" and "status" must show learners and pending nodes. "member list" also warns if there are 2 voters.
func TestMemberList(t *testing.T) {
	status := twoOfThree()
	status.Members = append(status.Members, client.Member{ID: "n4", PeerAddr: "h4:2", APIAddr: "h4:1", Role: "learner", Healthy: true, AppliedIndex: 7, Version: "9.8.7"})
	status.Pending = []client.Member{{ID: "n5", PeerAddr: "h5:2", APIAddr: "h5:1"}}
	got := invocation{cluster: fakeCluster{status: status}}.run("member", "list")
	if !strings.Contains(got.stdout, "9.8.7") {
		t.Errorf("member list = %+v, want version 9.8.7", got)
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
		t.Errorf("member list = %+v, want a warning about 2 voters", got)
	}
}

// Only the endpoint is reachable, as through a tunnel. The address that the leader advertises hangs.
func TestMemberListWaitsBrieflyForAdvertisedAddress(t *testing.T) {
	all := []string{"n1", "n2", "n3"}
	v := views{"tunnel:1": clusterStatus("n2", all, all)}
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		got := v.run("member", "list", "--endpoints", "tunnel:1", "--timeout", "1h")
		assert.Equal(t, exitOK, got.code)
		assert.Contains(t, got.stdout, "n2")
		assert.Equal(t, statusTimeout, time.Since(began))
	})
}

// A learner is promoted only after it has stayed caught up for caughtUpTime.
func TestLearnerMustStayCaughtUp(t *testing.T) {
	a := &app{stderr: new(strings.Builder)}
	status := func(applied uint64, role string) client.Status {
		return client.Status{Members: []client.Member{{ID: "n1", Role: "leader", AppliedIndex: 5000}, {ID: "n4", Role: role, AppliedIndex: applied}}}
	}
	p := learnerProgress{app: a, id: "n4"}

	// observe reports whether to promote. A learner within caughtUpEntries of the leader is caught up.
	assert.False(t, p.observe(status(0, "learner")), "nothing applied")
	assert.False(t, p.observe(status(4500, "learner")), "only just caught up")
	assert.False(t, p.caughtUpSince.IsZero(), "catching up starts the timer")

	assert.False(t, p.observe(status(100, "learner")), "behind again")
	assert.True(t, p.caughtUpSince.IsZero(), "falling behind resets the timer")

	p.observe(status(4999, "learner"))
	p.caughtUpSince = p.caughtUpSince.Add(-caughtUpTime - time.Second) // as if that time had passed
	assert.True(t, p.observe(status(4999, "learner")), "caught up for long enough")
	assert.True(t, p.observe(status(0, "follower")), "already promoted by someone else")

	assert.Contains(t, a.stderr.(*strings.Builder).String(), "n4 is catching up: 0 of 5000 log entries applied")
}

// The wait for a learner has no time limit by default, so it must not be silent while the cluster does not respond.
func TestPromotionReportsWhyItWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var stderr strings.Builder
		a := &app{stderr: &stderr, timeout: time.Second}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		assert.Error(t, a.promote(ctx, viewCluster{}, "n4"))
		assert.Contains(t, stderr.String(), "waiting: ")
	})
}

// Replacing the healthy n2 succeeds either way, but has an effect only if a new n2 is pending. Otherwise the command
// must say that it did nothing.
func TestMemberReplaceReportsNoOp(t *testing.T) {
	status := twoOfThree()
	for _, pending := range [][]client.Member{nil, {{ID: "n2"}}} {
		status.Pending = pending
		got := invocation{cluster: fakeCluster{status: status}}.run("member", "replace", "n2")
		reported := strings.Contains(got.stderr, "nothing was replaced: n2 is a healthy voter")
		if got.code != exitOK || reported != (pending == nil) {
			t.Errorf("member replace with %d pending = %+v, want success, reported as a no-op only with 0", len(pending), got)
		}
	}
}

// "member add" waits for its learner to catch up, and observe reports whether that wait is over. A status without the
// learner may just be outdated, so the wait continues. But if the learner was listed before, it has been removed, and
// the wait must end.
func TestLearnerRemovalEndsWait(t *testing.T) {
	p := learnerProgress{app: &app{stderr: new(strings.Builder)}, id: "n4"}
	members := []client.Member{{ID: "n1", Role: "leader", AppliedIndex: 5000}, {ID: "n4", Role: "learner"}}
	with, without := client.Status{Members: members}, client.Status{Members: members[:1]}
	if p.observe(without) || p.observe(with) {
		t.Error("done = true before the learner caught up")
	}
	if !p.observe(without) {
		t.Error("done = false after the learner was removed")
	}
}

func TestMemberChangeSucceedsIfListingFails(t *testing.T) {
	silent := invocation{cluster: fakeCluster{statusErr: lease.ErrUnavailable}}
	for _, args := range []string{"transfer n2", "promote n2", "demote n2", "remove n2", "add n4 --learner"} {
		got := silent.run(strings.Fields("member " + args)...)
		assert.Equal(t, exitOK, got.code, args)
		assert.Empty(t, got.stdout, args)
		assert.Contains(t, got.stderr, "the change succeeded, but listing the members failed", args)
	}
	got := silent.run("member", "transfer", "n2", "-o", "json")
	assert.Equal(t, `{"members":null,"pending":null}`, strings.Join(strings.Fields(got.stdout), ""), "JSON")
	assert.Equal(t, exitUnavailable, silent.run("member", "list").code, "list")
}

func TestMemberPriorities(t *testing.T) {
	status := twoOfThree()
	status.Leader = "n1"
	run := func(args ...string) outcome { return invocation{cluster: fakeCluster{status: status}}.run(args...) }
	assert.NotContains(t, run("status").stdout, "PRIORITY")
	assert.NotContains(t, run("status", "-o", "json").stdout, "priority")
	assert.Empty(t, run("member", "transfer", "n2").stderr)

	status.Members[0].Priority = 7
	status.Pending = []client.Member{{ID: "n5", PeerAddr: "h5:2", APIAddr: "h5:1"}}
	for _, got := range []outcome{run("status"), run("member", "list")} {
		assert.Regexp(t, `PRIORITY\nn1 .* 7\nn2 .* 0\nn3 .* -\nn5 .* -\n`, got.stdout)
	}
	assert.Regexp(t, `"priority": ?7`, run("status", "-o", "json").stdout)

	got := run("member", "transfer", "n2")
	assert.Equal(t, exitOK, got.code)
	assert.Contains(t, got.stderr, "this transfer will be undone: n1 has priority 7 and n2 has 0")
	assert.Empty(t, run("member", "transfer", "n1").stderr)
}
