package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// TestJSONOutput checks the exact output of -o json, which scripts rely on.
// The steps build on each other, while the clock stands still at 1893553445678 ms.
func TestJSONOutput(t *testing.T) {
	store, clock := pausedStore()
	i := invocation{cluster: fakeCluster{Store: store, status: twoOfThree()}}
	const until = "1893553455678" // 10 s after the clock's start
	steps := []struct {
		args string
		want string
	}{
		{"get k", `{"key":"k","owner":"","epoch":0,"lease_until_ms":0,"remaining_ms":0,"forgotten_at_epoch":0,"attributes":{}}`},
		{"list", `{"leases":[]}`},
		{"history", `{"entries":[]}`},
		{"acquire k --owner <o> --ttl 10s --attr addr=h:1 --attr v=a,b=c", `{"key":"k","owner":"<o>","epoch":1,"lease_until_ms":` + until + `,"remaining_ms":10000,"forgotten_at_epoch":0,"attributes":{"addr":"h:1","v":"a,b=c"}}`},
		{"renew k --owner <o> --epoch 1 --ttl 20s", `{"key":"k","owner":"<o>","epoch":1,"lease_until_ms":1893553465678,"remaining_ms":20000,"forgotten_at_epoch":0,"attributes":{}}`},
		{"forget k --owner <o> --epoch 1", `{"key":"k","owner":"<o>","epoch":1,"lease_until_ms":1893553465678,"remaining_ms":20000,"forgotten_at_epoch":1,"attributes":{"addr":"h:1","v":"a,b=c"}}`},
		{"list --prefix k --held", `{"leases":[{"key":"k","owner":"<o>","epoch":1,"lease_until_ms":1893553465678,"remaining_ms":20000,"forgotten_at_epoch":1,"attributes":{"addr":"h:1","v":"a,b=c"}}]}`},
		{"release k --owner <o> --epoch 1 --owner-has-stopped", `{"key":"k","owner":"<o>","epoch":1,"lease_until_ms":1893553445678,"remaining_ms":0,"forgotten_at_epoch":1,"attributes":{"addr":"h:1","v":"a,b=c"}}`},
		{"status", `{"cluster_id":"c1","leader":"","term":7,"members":[` +
			`{"id":"n1","peer_addr":"h:1","api_addr":"h:2","role":"follower","healthy":true,"applied_index":12},` +
			`{"id":"n2","peer_addr":"h:3","api_addr":"h:4","role":"follower","healthy":true,"applied_index":11},` +
			`{"id":"n3","peer_addr":"h:5","api_addr":"","role":"follower","healthy":false,"applied_index":0}],` +
			`"digest_index":11,"digests":{"n1":"aa","n2":"aa"},"now_ms":5,"keys":3,"max_keys":20,"sessions":2}`},
	}
	for _, step := range steps {
		got := i.run(append(strings.Fields(step.args), "-o", "json")...)
		code := exitOK
		if step.args == "status" {
			code = exitUnavailable // no leader
		}
		assert.Equal(t, outcome{code, step.want + "\n", ""}, got, step.args)
	}
	clock.Advance(time.Second)
	got := i.run("history", "k", "-o", "json")
	first := `{"entries":[{"index":1,"op":"acquire","key":"k","owner":"<o>","epoch":1,"at_ms":1893553445678,"wall_time":"2030-01-02T03:04:05.678Z"},`
	if !strings.HasPrefix(got.stdout, first) || strings.Count(got.stdout, `"op"`) != 4 {
		t.Errorf("history:\n got %s\nwant %s and three more", got.stdout, first)
	}
}

// twoOfThree returns the status of a cluster in which n1 and n2 are healthy, n3 is down, and no leader is known.
func twoOfThree() client.Status {
	return client.Status{
		ClusterID: "c1", Term: 7, DigestIndex: 11, Now: protocol.InstantFromMillis(5), Keys: 3, MaxKeys: 20, Sessions: 2,
		Digests: map[string]string{"n1": "aa", "n2": "aa"},
		Members: []client.Member{
			{ID: "n1", PeerAddr: "h:1", APIAddr: "h:2", Role: "follower", Healthy: true, AppliedIndex: 12},
			{ID: "n2", PeerAddr: "h:3", APIAddr: "h:4", Role: "follower", Healthy: true, AppliedIndex: 11},
			{ID: "n3", PeerAddr: "h:5", Role: "follower"},
		},
	}
}

// The status of a node without data has empty lists instead of null.
func TestStatusOfEmptyNode(t *testing.T) {
	got := invocation{cluster: fakeCluster{}}.run("status", "-o", "json")
	assert.Equal(t, `{"cluster_id":"","leader":"","term":0,"members":[],"digest_index":0,"digests":{},"now_ms":0,"keys":0,"max_keys":null,"sessions":0}`+"\n", got.stdout, "status")
}

// "o" holds k with 9 s left, and release, get, forget, list and status each fail with an injected error. Every failure
// must print exactly one line on stderr, even the release, whose error has two.
func TestErrorOutputAndExitCodes(t *testing.T) {
	store, clock := pausedStore()
	faulty := leasetest.NewFaulty(store)
	i := invocation{cluster: fakeCluster{Store: faulty, statusErr: lease.ErrUnavailable}}
	if got := i.run("acquire", "k", "--owner", "o", "--request-id", "hush"); got.code != 0 || strings.Contains(got.stdout, "hush") {
		t.Fatalf("acquire = %+v, want success without the request ID", got)
	}
	record := `{"key":"k","owner":"o","epoch":1,"lease_until_ms":1893553455678,"remaining_ms":9000,"forgotten_at_epoch":0,"attributes":{}}`
	clock.Advance(time.Second)
	faulty.FailAll(leasetest.Release, leasetest.Fault{Err: errors.New("first\nsecond")})
	faulty.FailAll(leasetest.Get, leasetest.Fault{Err: fmt.Errorf("get: %w", lease.ErrUnavailable)})
	faulty.FailAll(leasetest.Forget, leasetest.Fault{Err: context.Canceled})
	faulty.FailAll(leasetest.List, leasetest.Fault{Err: &lease.ExhaustedError{Resource: "requests", Limit: 1}})
	cases := []struct {
		args   string
		code   int
		reason string
		record string
	}{
		{"acquire k --owner p", exitHeld, "LEASE_HELD", record},
		{"acquire k --owner o", exitHeld, "LEASE_HELD", record},
		{"renew k --owner p --epoch 1", exitLost, "LEASE_LOST", record},
		{"get k", exitUnavailable, "UNAVAILABLE", "null"},
		{"status", exitUnavailable, "UNAVAILABLE", "null"},
		{"forget k --owner o --epoch 1", exitUnavailable, "OUTCOME_UNKNOWN", "null"},
		{"release k --owner o --epoch 1 --owner-has-stopped", exitFailed, "FAILED", "null"},
		{"list", exitFailed, "EXHAUSTED", "null"},
		{"acquire k --owner o --ttl 1ms", exitUsage, "INVALID", "null"},
		{"acquire k --owner o --wait -1s", exitUsage, "INVALID", "null"},
		{"acquire k", exitUsage, "INVALID", "null"},
		{"acquire k --owner o --attr x", exitUsage, "INVALID", "null"},
		{"acquire k --owner o --attr x=1 --attr x=2", exitUsage, "INVALID", "null"},
		{"renew k --owner o --epoch 0", exitUsage, "INVALID", "null"},
		{"renew k --owner o --epoch -1", exitUsage, "INVALID", "null"},
		{"get", exitUsage, "INVALID", "null"},
		{"get k --timeout 0s", exitUsage, "INVALID", "null"},
		{"get k --bogus", exitUsage, "INVALID", "null"},
		{"bogus", exitUsage, "INVALID", "null"},
		{"bench --op acquire,fly", exitUsage, "INVALID", "null"},
		{"bench --clients 0", exitUsage, "INVALID", "null"},
		{"bench --count 1 --duration 1s", exitUsage, "INVALID", "null"},
		{"dev --nodes 4", exitUsage, "INVALID", "null"},
		{"dev --nodes 11", exitUsage, "INVALID", "null"},
		{"dev --api-port 7100", exitUsage, "INVALID", "null"},
		{"dev --api-port 65535", exitUsage, "INVALID", "null"},
		{"serve --id N --data-dir d --peer-addr h:1 --api-addr h:2 --cluster n1=h:1", exitUsage, "INVALID", "null"},
	}
	for _, c := range cases {
		got := i.run(append(strings.Fields(c.args), "-o", "json")...)
		assert.Equal(t, c.code, got.code, c.args+": code")
		if !strings.HasPrefix(got.stdout, `{"error":{"reason":"`+c.reason+`","message":"`) || !strings.HasSuffix(got.stdout, `,"record":`+c.record+"}}\n") {
			t.Errorf("%s printed %s, want reason %s and record %s", c.args, got.stdout, c.reason, c.record)
		}
		assert.Equal(t, 1, strings.Count(got.stderr, "\n"), c.args+": lines of stderr")
		if table := i.run(strings.Fields(c.args)...); table.stdout != "" || table.stderr != got.stderr || table.code != c.code {
			t.Errorf("%s without -o json: %+v, want no stdout and the same stderr and exit code", c.args, table)
		}
	}
}

func TestTableOutput(t *testing.T) {
	store, clock := pausedStore()
	i := invocation{cluster: fakeCluster{Store: store, status: twoOfThree()}}
	assert.Equal(t, "k was never granted in this cluster, or was retired\n", i.run("get", "k").stdout, "never granted")
	assert.Equal(t, "no keys found\n", i.run("list").stdout, "no keys")
	assert.Equal(t, "no history entries\n", i.run("history").stdout, "no history")
	assert.Equal(t, `acquired k: epoch 1, 12.3s left

  to renew:   leasenode renew k --owner 'the owner' --epoch 1 --ttl 12.3s
  to release: leasenode release k --owner 'the owner' --epoch 1 --owner-has-stopped
`, i.run("acquire", "k", "--owner", "the owner", "--ttl", "12300ms").stdout, "acquire")
	clock.Advance(300 * time.Millisecond)
	assert.Equal(t, `key    k
state  held, 12s left
owner  "the owner"
epoch  1
`, i.run("get", "k").stdout, "get")
	assert.Equal(t, "renewed k: epoch 1, 1m left\n", i.run("renew", "k", "--owner", "the owner", "--epoch", "1", "--ttl", "1m").stdout, "renew")
	assert.Equal(t, "forgot k: state up to epoch 1 is marked as erased\n", i.run("forget", "k", "--owner", "the owner", "--epoch", "1").stdout, "forget")
	assert.Equal(t, "released k: epoch 1\n", i.run("release", "k", "--owner", "the owner", "--epoch", "1", "--owner-has-stopped").stdout, "release")
	assert.Equal(t, "k was already free: epoch 1 had ended\n", i.run("release", "k", "--owner", "the owner", "--epoch", "1", "--owner-has-stopped").stdout, "release again")
	assert.Equal(t, `key         k
state       free
last owner  "the owner"
epoch       1
forgotten   up to epoch 1
`, i.run("get", "k").stdout, "get after the end")
	assert.Equal(t, `KEY  STATE  OWNER        EPOCH  SESSION  FORGOTTEN  ATTRIBUTES
k    free   "the owner"  1      -        1
`, i.run("list").stdout, "list")
	assert.Equal(t, `cluster   c1
leader    unknown: the queried node knows no leader, but 2 of 3 voters do; query one of those
term      7
state     2 of 3 nodes compared at index 11: consistent
keys      3 of at most 20
sessions  2

NODE  ROLE      HEALTHY  APPLIED  DIGEST  CLIENT ADDRESS  PEER ADDRESS
n1    follower  yes      12       aa      h:2             h:1
n2    follower  yes      11       aa      h:4             h:3
n3    -         down     -        -       -               h:5
`, i.run("status").stdout, "status")
}

func TestStatusShowsDivergence(t *testing.T) {
	status := twoOfThree()
	status.Digests["n2"] = "bb"
	got := invocation{cluster: fakeCluster{status: status}}.run("status")
	assert.Contains(t, got.stdout, "DIVERGED at index 11")
}

func TestStatusNeedsTwoDigestsToCompare(t *testing.T) {
	status := twoOfThree()
	delete(status.Digests, "n2")
	got := invocation{cluster: fakeCluster{status: status}}.run("status")
	assert.NotContains(t, got.stdout, "consistent")
	assert.Contains(t, got.stdout, "1 of 3 nodes has a digest")
}

func TestSuggestedCommandsKeepEndpoints(t *testing.T) {
	store, _ := pausedStore()
	i := invocation{cluster: fakeCluster{Store: store}}
	got := i.run("acquire", "--owner", "o", "--endpoints", "h:1,h:2", "--", "-k")
	if want := "leasenode release --owner o --epoch 1 --owner-has-stopped --endpoints h:1,h:2 -- -k\n"; !strings.HasSuffix(got.stdout, want) {
		t.Errorf("acquire printed %q, want suffix %q", got.stdout, want)
	}
}

func TestListAndHistoryPrintAllPages(t *testing.T) {
	store, _ := pausedStore()
	const keys = lease.MaxPageSize + 1
	for k := range keys {
		req := lease.AcquireRequest{Key: fmt.Sprintf("k%d", k), Owner: "o", TTL: time.Second}
		_, err := store.Acquire(t.Context(), req)
		require.NoError(t, err)
	}
	i := invocation{cluster: fakeCluster{Store: store}}
	for _, command := range []string{"list", "history"} {
		got := i.run(command, "-o", "json")
		assert.Equal(t, keys, strings.Count(got.stdout, `"key"`), command)
	}
}

func TestStaleFlagSetsConsistency(t *testing.T) {
	for _, command := range []string{"get k", "list", "history k"} {
		seen := &consistencyStore{}
		i := invocation{cluster: fakeCluster{Store: seen}}
		i.run(strings.Fields(command)...)
		i.run(strings.Fields(command + " --stale")...)
		assert.Equal(t, fmt.Sprint([]lease.Consistency{lease.Linearizable, lease.Stale}), fmt.Sprint(seen.got), command)
	}
}

// consistencyStore records the consistency that each read asks for.
type consistencyStore struct {
	lease.Store
	got []lease.Consistency
}

func (s *consistencyStore) Get(_ context.Context, req lease.GetRequest) (lease.Result, error) {
	s.got = append(s.got, req.Consistency)
	return lease.Result{Record: lease.Record{Key: req.Key}}, nil
}

func (s *consistencyStore) List(_ context.Context, req lease.ListRequest) (lease.ListPage, error) {
	s.got = append(s.got, req.Consistency)
	return lease.ListPage{}, nil
}

func (s *consistencyStore) History(_ context.Context, req lease.HistoryRequest) (lease.HistoryPage, error) {
	s.got = append(s.got, req.Consistency)
	return lease.HistoryPage{}, nil
}
