package check_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/leasenode/leasenode/jepsen-like/internal/check"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

func TestServiceData(t *testing.T) {
	type requests = []history.Request
	const ok, unknown, rejected, second = history.OK, history.Unknown, history.Unavailable, time.Second
	// add appends a value, and read returns the given values. Each is called at the second at, and takes 1 s.
	// An add of the value 0 stands for a read with that outcome.
	add := func(at, value int, outcome history.Outcome) history.Request {
		call := time.Duration(at) * second
		return history.Request{
			Replica: "h2",
			Key:     "k",
			Lease:   "t/k",
			Value:   value,
			Call:    call,
			Return:  call + second,
			Outcome: outcome,
		}
	}
	read := func(at int, values ...int) history.Request {
		r := add(at, 0, ok)
		r.Values = values
		return r
	}
	otherKey := read(30, 1)
	toTarget := add(12, 2, unknown)
	otherKey.Key = "other"
	otherKey.Lease = ""
	toTarget.Replica = "h1"

	// In every case, value 1 is acknowledged at 2 s, and the fault starts at 10 s.
	for name, tc := range map[string]struct {
		requests requests
		status   check.Status
		want     string
	}{
		"concurrent read": {requests{read(2), read(30, 1)}, check.Pass, "1 writes checked"},
		"unknown appears late": {
			requests{add(3, 2, unknown), add(3, 3, unknown), read(20, 1), read(30, 2, 1)},
			check.Pass,
			"retained all 1 ",
		},
		"lost": {
			requests{add(3, 2, ok), read(30)},
			check.Fail,
			"lost 2 writes (chaos000000001, chaos000000002) after kill-owner h1; owned by h1 (epoch 1), then b (epoch 2)",
		},
		"stale, then lost": {
			requests{read(3), read(5, 1), read(30)},
			check.Fail,
			"lost 1 write (chaos000000001) after kill-owner",
		},
		"stale": {
			requests{read(3), read(30, 1)},
			check.Fail,
			"missed 1 write (chaos000000001) before any fault",
		},
		"unknown disappears": {
			requests{add(3, 2, unknown), read(5, 1, 2), read(30, 1)},
			check.Fail,
			"missed 1 write (chaos000000002)",
		},
		"duplicate":        {requests{read(20, 1, 1), read(30, 1, 1)}, check.Fail, "duplicated 1 write "},
		"rejected appears": {requests{add(3, 2, rejected), read(30, 1, 2)}, check.Fail, "not executed"},
		"never sent":       {requests{read(30, 1, 2)}, check.Fail, "no client had sent"},
		"of another key": {
			requests{otherKey},
			check.Fail,
			"of another key (chaos000000001) after kill-owner h1; requests through h2",
		},
		"not read after fault":  {requests{read(5, 1)}, check.Unknown, "not read at the end: k"},
		"not read after write":  {requests{read(20, 1), add(30, 2, ok)}, check.Unknown, "not read at the end: k"},
		"wait ignores a target": {requests{toTarget, add(20, 3, rejected), read(30, 1)}, check.Pass, " 11.00 s\n"},
		"abandoned at the end":  {requests{read(30, 1), add(31, 0, unknown)}, check.Pass, " 1.00 s\n"},
		"endless wait": {
			requests{add(20, 0, rejected), add(30, 0, rejected)},
			check.Unknown,
			`over 11.00 s: "k" was never served again`,
		},
	} {
		v := check.Run(history.Run{
			Requests: append(tc.requests, add(1, 1, ok)),
			Faults: []history.Fault{
				{Kind: "kill-owner", Targets: []string{"h1"}, From: 10 * second, Until: 15 * second},
			},
			Events: []history.NodeEvent{{Node: "h1", What: history.OwnsAs, Detail: "a"}},
			Watched: []history.Watched{
				{Event: lease.Acquired.String(), Key: "t/k", Owner: "a", Epoch: 1},
				{Event: lease.Acquired.String(), Key: "t/k", Owner: "b", Epoch: 2, When: 14 * second},
			},
		}, check.Options{Service: true})
		assert.Equal(t, tc.status, v.Check("data").Status, name)
		assert.Contains(t, v.Summary()+v.Data, tc.want, name)
	}
	faultless := check.Run(history.Run{Requests: requests{add(1, 1, ok), read(3, 1)}}, check.Options{Service: true})
	assert.Equal(t, check.Unknown, faultless.Check("data").Status)
}

func TestHeadline(t *testing.T) {
	for _, tc := range []struct {
		application, cluster check.Status
		data, want           string
	}{
		{check.Fail, check.Unknown, "lost 1", "the application lost 1"},
		{
			check.Fail,
			check.Fail,
			"lost 1",
			"the cluster failed its lease checks (c), so there is no verdict on the application",
		},
		{check.Unknown, check.Pass, "retained all", "the application could not be checked in full (a)"},
		{
			check.Pass,
			check.Unknown,
			"retained all",
			"the cluster could not be checked in full (c); the application retained all",
		},
		{check.Pass, check.Pass, "", "the application passed its lease checks; the application's data was not checked"},
	} {
		checks := []check.Check{{Name: "a", Application: true, Status: tc.application}, {Name: "c", Status: tc.cluster}}
		assert.Equal(t, tc.want, check.Verdict{Checks: checks, Data: tc.data}.Headline())
	}
}
