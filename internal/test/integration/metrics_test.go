package integration_test

import (
	"context"
	"errors"
	"strings"
	"sync"
	"testing"
	"time"

	dto "github.com/prometheus/client_model/go"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/lease"
)

// count returns the sum of node id's metrics of that name whose labels have all these
// values.
func (o *observed) count(t testing.TB, id, name string, values ...string) float64 {
	t.Helper()
	return o.gather(t, id).count(name, values...)
}

// gathered has the metrics of a node at one time. To gather them costs far more than to read one.
type gathered []*dto.MetricFamily

func (o *observed) gather(t testing.TB, id string) gathered {
	t.Helper()
	o.mu.Lock()
	registry := o.registries[id]
	o.mu.Unlock()
	families, err := registry.Gather()
	if err != nil {
		t.Fatal(err)
	}
	return families
}

func (g gathered) count(name string, values ...string) float64 {
	sum := 0.0
	for _, family := range g {
		if family.GetName() != name {
			continue
		}
		for _, metric := range family.GetMetric() {
			has := map[string]bool{}
			for _, label := range metric.GetLabel() {
				has[label.GetValue()] = true
			}
			all := true
			for _, v := range values {
				all = all && has[v]
			}
			if all {
				sum += metric.GetCounter().GetValue() + metric.GetGauge().GetValue()
			}
		}
	}
	return sum
}

// unserved returns how many calls c's nodes count as such that they could not serve.
func (o *observed) unserved(c *cluster) float64 {
	c.t.Helper()
	sum := 0.0
	for _, p := range c.Peers {
		m := o.gather(c.t, p.ID)
		for _, code := range []string{"Internal", "Unknown", "Unavailable", "UNAVAILABLE", "OUTCOME_UNKNOWN"} {
			sum += m.count("leasenode_requests_total", code)
		}
	}
	return sum
}

// requests returns what node id counts of calls, a line each.
func (o *observed) requests(id string) string {
	var lines []string
	for line := range strings.SplitSeq(o.metrics(id), "\n") {
		if strings.HasPrefix(line, "leasenode_requests_total{") {
			lines = append(lines, id+" "+line)
		}
	}
	return strings.Join(lines, "\n")
}

// A client that goes away, in whatever it does, is no failure of the cluster: with the
// leader, and with a follower that passes its calls on.
func TestAClientThatGoesAwayIsNoFailure(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	o := observe(c, nil)
	c.startAll()
	leader := c.leader()
	if _, err := c.only(leader).Acquire(c.within(time.Minute), lease.AcquireRequest{Key: "k", Owner: "first", TTL: time.Hour}); err != nil {
		t.Fatal(err)
	}
	cases := map[string]struct {
		method string
		busy   func(c *cluster, client *client.Client, goes func(stop context.CancelFunc))
		closes bool // the client, and not only the call
	}{
		"after a call on a stream": {"CallStreamService/Stream", goAwayAfterACall, true},
		"while it watches":         {"LeaseService/Watch", goAwayWatching, true},
		"ending its watch":         {"LeaseService/Watch", goAwayWatching, false},
		"while it waits in line":   {"LeaseService/Acquire", goAwayWaiting, true},
		"giving up its wait":       {"LeaseService/Acquire", goAwayWaiting, false},
	}
	for name, i := range map[string]int{"leader": leader, "follower": (leader + 1) % 3} {
		id := c.Peers[i].ID
		ended := func(method string) float64 {
			m := o.gather(t, id)
			return m.count("leasenode_requests_total", method, "Canceled") + m.count("leasenode_requests_total", method, "OK")
		}
		for what, do := range cases {
			// Counted from when the client goes: before that, a busy node may well be too late for a try.
			var endedBefore, unservedBefore float64
			client := c.only(i)
			do.busy(c, client, func(stop context.CancelFunc) {
				endedBefore, unservedBefore = ended(do.method), o.unserved(c)
				if do.closes {
					_ = client.Close()
				} else {
					stop()
				}
			})
			c.eventually(what+" with the "+name+" it is counted as ended", func(context.Context) bool { return ended(do.method) > endedBefore })
			o.awaitIdle(c)
			if n := o.unserved(c) - unservedBefore; n != 0 {
				t.Errorf("%s with the %s, %v calls count as not served:\n%s\n%s\n%s", what, name, n, o.requests("n1"), o.requests("n2"), o.requests("n3"))
			}
		}
	}
}

// awaitIdle waits until nobody watches or waits at any node of c.
func (o *observed) awaitIdle(c *cluster) {
	c.t.Helper()
	c.eventually("nobody watches or waits", func(context.Context) bool {
		left := 0.0
		for _, p := range c.Peers {
			m := o.gather(c.t, p.ID)
			left += m.count("leasenode_watchers") + m.count("leasenode_waiters") + m.count("leasenode_watch_send_pending_bytes")
		}
		return left == 0
	})
}

// goAwayAfterACall makes a call with client, and then goes.
func goAwayAfterACall(c *cluster, client *client.Client, goes func(stop context.CancelFunc)) {
	c.t.Helper()
	if _, err := client.Get(c.within(time.Minute), lease.GetRequest{Key: "k"}); err != nil {
		c.t.Fatal(err)
	}
	goes(func() {})
}

// watch watches k until the watch ends, and says when it has begun.
func watch(ctx context.Context, client *client.Client, begun chan<- struct{}) error {
	for _, err := range client.Watch(ctx, lease.WatchRequest{Key: "k", Sync: true}) {
		if err != nil {
			return err
		}
		select {
		case begun <- struct{}{}:
		default:
		}
	}
	return nil
}

// goAwayWatching watches with client until the watch has begun, and then goes.
func goAwayWatching(c *cluster, client *client.Client, goes func(stop context.CancelFunc)) {
	c.t.Helper()
	ctx, stop := context.WithCancel(c.within(time.Minute))
	defer stop()
	begun, ended := make(chan struct{}, 1), make(chan error, 1)
	go func() { ended <- watch(ctx, client, begun) }()
	<-begun
	goes(stop)
	stop()
	<-ended
}

// goAwayWaiting waits for k with client until it is in line, and then goes.
func goAwayWaiting(c *cluster, client *client.Client, goes func(stop context.CancelFunc)) {
	c.t.Helper()
	ctx, stop := context.WithCancel(c.within(time.Minute))
	defer stop()
	inLine, left := make(chan struct{}, 8), make(chan error, 1)
	go func() {
		onTry := lease.WaitObserver(func(lease.HeldError) { inLine <- struct{}{} })
		_, err := client.Acquire(ctx, lease.AcquireRequest{Key: "k", Owner: "gone", TTL: 40 * time.Second, Wait: time.Minute, OnAttempt: onTry})
		left <- err
	}()
	<-inLine
	goes(stop)
	if err := <-left; err == nil {
		c.t.Error("granted to who has gone")
	}
}

// A node that is stopped ends what it has itself: that is no client that went away. And a
// leader that hands over and stops is none that is gone: nobody looks for it.
func TestACleanStopIsCountedAsWhatItIs(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	o := observe(c, nil)
	c.startAll()
	leader := c.leader()
	id := c.Peers[leader].ID
	client := c.only(leader)
	if _, err := client.Acquire(c.within(time.Minute), lease.AcquireRequest{Key: "k", Owner: "first", TTL: time.Hour}); err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(c.within(time.Minute))
	defer stop()
	ended := make(chan error, 2)
	begun := make(chan struct{}, 1)
	go func() { ended <- watch(ctx, client, begun) }()
	go func() {
		_, err := client.Acquire(ctx, lease.AcquireRequest{Key: "k", Owner: "waits", TTL: 40 * time.Second, Wait: time.Minute})
		ended <- err
	}()
	<-begun
	c.eventually("one waits", func(context.Context) bool { return o.count(t, id, "leasenode_waiters") == 1 })
	before := o.gather(t, id) // a busy node may have been too late for a try
	c.Stop(leader)
	requests := func(method, code string) float64 {
		const name = "leasenode_requests_total"
		return o.count(t, id, name, method, code) - before.count(name, method, code)
	}
	for _, method := range []string{"LeaseService/Watch", "LeaseService/Acquire", "CallStreamService/Stream"} {
		if n := requests(method, "Canceled"); n != 0 {
			t.Errorf("%v of %s are counted as ended by their client:\n%s", n, method, o.requests(id))
		}
		if n := o.count(t, id, "leasenode_requests_total", method, "Internal"); n != 0 {
			t.Errorf("%v of %s are counted as faults", n, method)
		}
	}
	if n := requests("LeaseService/Watch", "UNAVAILABLE"); n != 1 {
		t.Errorf("%v watches are counted as ended by the node:\n%s", n, o.requests(id))
	}
	if n := o.count(t, id, "leasenode_entries_total", "unknown"); n != 0 {
		t.Errorf("%v entries have an unknown outcome", n)
	}
	stop()
	for range cap(ended) {
		if err := <-ended; err == nil || !errors.Is(err, context.Canceled) && !errors.Is(err, lease.ErrUnavailable) && !errors.Is(err, lease.ErrOutcomeUnknown) {
			t.Errorf("a client was told %v", err)
		}
	}
}

// What a node tells of its cluster holds from the start on: while it waits for the others,
// with them, and when it is left alone.
func TestANodeTellsWhetherItCanServe(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	o := observe(c, nil)
	last := make(chan struct{})
	var started sync.WaitGroup
	started.Go(func() { c.Start(0) })
	started.Go(func() { c.Start(1) })
	started.Go(func() { <-last; c.Start(2) })
	is := func(i int, name string, value float64) bool {
		o.mu.Lock()
		began := o.registries[c.Peers[i].ID] != nil
		o.mu.Unlock()
		return began && strings.Contains(o.metrics(c.Peers[i].ID), name+" ") && o.count(t, c.Peers[i].ID, name) == value
	}
	c.eventually("n1 waits for n3", func(context.Context) bool {
		return is(0, "leasenode_has_leader", 0) && is(0, "leasenode_members", 3)
	})
	close(last)
	started.Wait()
	c.acquire("k")
	for i, p := range c.Peers {
		c.eventually(p.ID+" serves", func(context.Context) bool {
			return is(i, "leasenode_has_leader", 1) && is(i, "leasenode_members", 3) && is(i, "leasenode_leases_held", 1)
		})
	}
	c.Stop(1)
	c.Stop(2)
	c.eventually("n1 knows that it is alone", func(context.Context) bool { return is(0, "leasenode_has_leader", 0) })
}
