package check_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/leasenode/leasenode/jepsen-like/internal/check"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// The "data" check looks at the responses of a user's HTTP service, to find lost or invented writes. Each case has the
// requests of one run, and the expected status and report.
func TestServiceData(t *testing.T) {
	type requests = []history.Request
	const ok, unknown, rejected, second = history.OK, history.Unknown, history.Unavailable, time.Second
	// The service keeps a list of numbers for each key. add appends a value, and read returns the given values.
	// Each request takes 1 s from its call.
	add := func(call time.Duration, value int, outcome history.Outcome) history.Request {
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
	const noValue = 0 // makes a request a read
	failedRead := func(call time.Duration, outcome history.Outcome) history.Request {
		return add(call, noValue, outcome)
	}
	read := func(call time.Duration, values ...int) history.Request {
		r := add(call, noValue, ok)
		r.Values = values
		return r
	}
	otherKey := read(30*second, 1)
	otherKey.Key = "other"
	otherKey.Lease = ""
	toTarget := add(12*second, 2, unknown)
	toTarget.Replica = "h1" // the target of the fault

	// In every case, value 1 is acknowledged at 2 s. At 10 s, the fault kills replica h1, which owns the key as "a". At
	// 14 s, "b" takes over.
	for name, tc := range map[string]struct {
		requests requests
		status   check.Status
		want     string // a part of the report, which writes value 1 as chaos000000001
	}{
		"concurrent read": {
			requests: requests{read(2 * second), read(30*second, 1)},
			status:   check.Pass,
			want:     "1 writes checked",
		},
		"unknown appears late": {
			requests: requests{
				add(3*second, 2, unknown),
				add(3*second, 3, unknown),
				read(20*second, 1),
				read(30*second, 2, 1),
			},
			status: check.Pass,
			want:   "retained all 1 ",
		},
		"lost": {
			requests: requests{add(3*second, 2, ok), read(30 * second)},
			status:   check.Fail,
			want: "lost 2 writes (chaos000000001, chaos000000002) after kill-owner h1; " +
				"owned by h1 (epoch 1), then b (epoch 2)",
		},
		"stale, then lost": {
			requests: requests{read(3 * second), read(5*second, 1), read(30 * second)},
			status:   check.Fail,
			want:     "lost 1 write (chaos000000001) after kill-owner",
		},
		"stale": {
			requests: requests{read(3 * second), read(30*second, 1)},
			status:   check.Fail,
			want:     "missed 1 write (chaos000000001) before any fault",
		},
		"unknown disappears": {
			requests: requests{add(3*second, 2, unknown), read(5*second, 1, 2), read(30*second, 1)},
			status:   check.Fail,
			want:     "missed 1 write (chaos000000002)",
		},
		"duplicate": {
			requests: requests{read(20*second, 1, 1), read(30*second, 1, 1)},
			status:   check.Fail,
			want:     "duplicated 1 write ",
		},
		"rejected appears": {
			requests: requests{add(3*second, 2, rejected), read(30*second, 1, 2)},
			status:   check.Fail,
			want:     "not executed",
		},
		"never sent": {
			requests: requests{read(30*second, 1, 2)},
			status:   check.Fail,
			want:     "no client had sent",
		},
		"of another key": {
			requests: requests{otherKey},
			status:   check.Fail,
			want:     "of another key (chaos000000001) after kill-owner h1; requests through h2",
		},
		"not read after fault": {
			requests: requests{read(5*second, 1)},
			status:   check.Unknown,
			want:     "not read at the end: k",
		},
		"not read after write": {
			requests: requests{read(20*second, 1), add(30*second, 2, ok)},
			status:   check.Unknown,
			want:     "not read at the end: k",
		},

		// The report also has the longest wait of a client after the fault, from a request to the next success. It
		// ignores requests to the killed replica, and those that the run abandons after its final read.
		"wait ignores a target": {
			requests: requests{toTarget, add(20*second, 3, rejected), read(30*second, 1)},
			status:   check.Pass,
			want:     " 11.00 s\n", // from 20 s to 31 s
		},
		"abandoned at the end": {
			requests: requests{read(30*second, 1), failedRead(31*second, unknown)},
			status:   check.Pass,
			want:     " 1.00 s\n",
		},
		"endless wait": {
			requests: requests{failedRead(20*second, rejected), failedRead(30*second, rejected)},
			status:   check.Unknown,
			want:     `over 11.00 s: "k" was never served again`,
		},
	} {
		v := runChecks(history.Run{
			Requests: append(tc.requests, add(1*second, 1, ok)),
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

	// A run without a fault proves nothing.
	writeAndRead := requests{add(1*second, 1, ok), read(3*second, 1)}
	faultless := runChecks(history.Run{Requests: writeAndRead}, check.Options{Service: true})
	assert.Equal(t, check.Unknown, faultless.Check("data").Status)
}

func TestHeadline(t *testing.T) {
	for _, tc := range []struct {
		application, cluster check.Status
		data, want           string
	}{
		{
			application: check.Fail,
			cluster:     check.Unknown,
			data:        "lost 1",
			want:        "the application lost 1",
		},
		{
			application: check.Fail,
			cluster:     check.Fail,
			data:        "lost 1",
			want:        "the cluster failed its lease checks (c), so there is no verdict on the application",
		},
		{
			application: check.Unknown,
			cluster:     check.Pass,
			data:        "retained all",
			want:        "the application could not be checked in full (a)",
		},
		{
			application: check.Pass,
			cluster:     check.Unknown,
			data:        "retained all",
			want:        "the cluster could not be checked in full (c); the application retained all",
		},
		{
			application: check.Pass,
			cluster:     check.Pass,
			data:        "",
			want:        "the application passed its lease checks; the application's data was not checked",
		},
	} {
		checks := []check.Check{{Name: "a", Application: true, Status: tc.application}, {Name: "c", Status: tc.cluster}}
		assert.Equal(t, tc.want, check.Verdict{Checks: checks, Data: tc.data}.Headline())
	}
}

func TestContainmentDecidesTheVerdict(t *testing.T) {
	for what, want := range map[string]check.Status{
		history.Contained: check.Pass, history.NotContained: check.Fail, history.OwnsAs: check.Skipped,
	} {
		v := runChecks(history.Run{Events: []history.NodeEvent{{Node: "h1", What: what}}}, check.Options{Service: true})
		assert.Equal(t, want, v.Check("containment").Status, what)
		if want == check.Fail {
			assert.Regexp(t, "^FAIL: .*did not recover", v.Conclusion())
		}
	}
}
