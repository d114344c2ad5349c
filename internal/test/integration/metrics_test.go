package integration_test

import (
	"context"
	"errors"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	dto "github.com/prometheus/client_model/go"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/test/logtest"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/node"
)

// observe, at the end of this file, returns the telemetry from which the tests read each node's metrics. A request is
// counted under leasenode's reason (UNAVAILABLE) if it has one, and otherwise under its gRPC code (Unavailable).

// count sums the series of a node's metric that have all the given label values.
func (o *telemetry) count(t testing.TB, id, name string, values ...string) float64 {
	t.Helper()
	return o.gather(t, id).count(name, values...)
}

// gathered is a snapshot of a node's metrics. Gathering costs far more than reading one.
type gathered []*dto.MetricFamily

func (o *telemetry) gather(t testing.TB, id string) gathered {
	t.Helper()
	o.mu.Lock()
	registry := o.registries[id]
	o.mu.Unlock()
	families, err := registry.Gather()
	require.NoError(t, err)
	return families
}

// count sums the counters or gauges called name that have all the given label values.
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
			matches := true
			for _, v := range values {
				matches = matches && has[v]
			}
			if matches {
				sum += metric.GetCounter().GetValue() + metric.GetGauge().GetValue()
			}
		}
	}
	return sum
}

// serverErrors returns the number of requests that failed because of the cluster.
func (o *telemetry) serverErrors(c *cluster) float64 {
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

// requests returns a node's request counters, one per line.
func (o *telemetry) requests(id string) string {
	var lines []string
	for line := range strings.SplitSeq(o.metrics(id), "\n") {
		if strings.HasPrefix(line, "leasenode_requests_total{") {
			lines = append(lines, id+" "+line)
		}
	}
	return strings.Join(lines, "\n")
}

// A client goes away in various ways, at the leader and at a follower. The node must count its request as
// canceled or successful, and no node may count an error of its own.
func TestMetricsDoNotCountDisconnectsAsErrors(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		o := observe(c, nil)
		c.startAll()
		leader := c.leader()
		_, err := c.dialOnly(leader).Acquire(c.within(time.Minute), lease.AcquireRequest{
			Key:   "k",
			Owner: "first",
			TTL:   time.Hour,
		})
		require.NoError(t, err)
		// Each run function starts a request, and calls disconnect when the client is to go away. It passes stop, which
		// cancels that request. The key "k" is held, so an acquire has to wait.
		cases := map[string]struct {
			method string
			run    func(c *cluster, client *client.Client, disconnect func(stop context.CancelFunc))
			closes bool // close the client instead of canceling the request
		}{
			"close after a streamed call": {method: "CallStreamService/Stream", run: disconnectAfterCall, closes: true},
			"close during a watch":        {method: "LeaseService/Watch", run: disconnectDuringWatch, closes: true},
			"cancel a watch":              {method: "LeaseService/Watch", run: disconnectDuringWatch},
			"close during a wait":         {method: "LeaseService/Acquire", run: disconnectDuringWait, closes: true},
			"cancel a wait":               {method: "LeaseService/Acquire", run: disconnectDuringWait},
		}
		for name, i := range map[string]int{"leader": leader, "follower": (leader + 1) % 3} {
			id := c.Peers[i].ID
			ended := func(method string) float64 {
				m := o.gather(t, id)
				const requests = "leasenode_requests_total"
				return m.count(requests, method, "Canceled") + m.count(requests, method, "OK")
			}
			for what, tc := range cases {
				// Count from the disconnect: an earlier attempt may have timed out on a busy node.
				var endedBefore, errorsBefore float64
				client := c.dialOnly(i)
				tc.run(c, client, func(stop context.CancelFunc) {
					endedBefore, errorsBefore = ended(tc.method), o.serverErrors(c)
					if tc.closes {
						_ = client.Close()
					} else {
						stop()
					}
				})
				c.eventually(what+" on the "+name+" is counted", func(context.Context) bool {
					return ended(tc.method) > endedBefore
				})
				o.awaitIdle(c)
				if n := o.serverErrors(c) - errorsBefore; n != 0 {
					t.Errorf("%s on the %s: %v server errors, want 0:\n%s\n%s\n%s",
						what, name, n, o.requests("n1"), o.requests("n2"), o.requests("n3"))
				}
			}
		}
	})
}

// awaitIdle waits until no node has watchers or waiters.
func (o *telemetry) awaitIdle(c *cluster) {
	c.t.Helper()
	c.eventually("no watchers or waiters remain", func(context.Context) bool {
		left := 0.0
		for _, p := range c.Peers {
			m := o.gather(c.t, p.ID)
			left += m.count("leasenode_watchers") + m.count("leasenode_waiters")
			left += m.count("leasenode_watch_send_pending_bytes")
		}
		return left == 0
	})
}

func disconnectAfterCall(c *cluster, client *client.Client, disconnect func(stop context.CancelFunc)) {
	c.t.Helper()
	_, err := client.Get(c.within(time.Minute), lease.GetRequest{Key: "k"})
	require.NoError(c.t, err)
	disconnect(func() {})
}

// watch watches k until the watch ends, and signals begun once it has started.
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

func disconnectDuringWatch(c *cluster, client *client.Client, disconnect func(stop context.CancelFunc)) {
	c.t.Helper()
	ctx, stop := context.WithCancel(c.within(time.Minute))
	defer stop()
	begun := make(chan struct{}, 1)
	ended := make(chan error, 1)
	go func() { ended <- watch(ctx, client, begun) }()
	<-begun
	disconnect(stop)
	stop()
	<-ended
}

func disconnectDuringWait(c *cluster, client *client.Client, disconnect func(stop context.CancelFunc)) {
	c.t.Helper()
	ctx, stop := context.WithCancel(c.within(time.Minute))
	defer stop()
	queued := make(chan struct{}, 8)
	left := make(chan error, 1)
	go func() {
		onAttempt := protocol.WaitObserver(func(lease.HeldError) { queued <- struct{}{} })
		_, err := client.Acquire(ctx, lease.AcquireRequest{
			Key:       "k",
			Owner:     "gone",
			TTL:       40 * time.Second,
			Wait:      time.Minute,
			OnAttempt: onAttempt,
		})
		left <- err
	}()
	<-queued
	disconnect(stop)
	if err := <-left; err == nil {
		c.t.Error("the key was granted to a disconnected client")
	}
}

// Requests that a stopping node ends count as unavailable, not as canceled or as internal errors.
func TestMetricsClassifyGracefulShutdown(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		o := observe(c, nil)
		c.startAll()
		leader := c.leader()
		id := c.Peers[leader].ID
		client := c.dialOnly(leader)
		_, err := client.Acquire(c.within(time.Minute), lease.AcquireRequest{Key: "k", Owner: "first", TTL: time.Hour})
		require.NoError(t, err)
		ctx, stop := context.WithCancel(c.within(time.Minute))
		defer stop()
		ended := make(chan error, 2)
		begun := make(chan struct{}, 1)
		go func() { ended <- watch(ctx, client, begun) }()
		go func() {
			_, err := client.Acquire(ctx, lease.AcquireRequest{
				Key:   "k",
				Owner: "waits",
				TTL:   40 * time.Second,
				Wait:  time.Minute,
			})
			ended <- err
		}()
		<-begun
		c.eventually("the waiter is queued", func(context.Context) bool { return o.count(t, id, "leasenode_waiters") == 1 })
		before := o.gather(t, id) // an attempt may have timed out on a busy node
		c.Stop(leader)
		requests := func(method, code string) float64 {
			const name = "leasenode_requests_total"
			return o.count(t, id, name, method, code) - before.count(name, method, code)
		}
		for _, method := range []string{"LeaseService/Watch", "LeaseService/Acquire", "CallStreamService/Stream"} {
			if n := requests(method, "Canceled"); n != 0 {
				t.Errorf("%v requests to %s count as canceled, want 0:\n%s", n, method, o.requests(id))
			}
			if n := o.count(t, id, "leasenode_requests_total", method, "Internal"); n != 0 {
				t.Errorf("%v requests to %s count as internal errors, want 0", n, method)
			}
		}
		if n := requests("LeaseService/Watch", "UNAVAILABLE"); n != 1 {
			t.Errorf("%v watches count as unavailable, want 1:\n%s", n, o.requests(id))
		}
		if n := o.count(t, id, "leasenode_entries_total", "unknown"); n != 0 {
			t.Errorf("%v entries have an unknown outcome, want 0", n)
		}
		stop()
		for range cap(ended) {
			err := <-ended
			endedByShutdown := errors.Is(err, lease.ErrUnavailable) || errors.Is(err, lease.ErrOutcomeUnknown)
			if !endedByShutdown && !errors.Is(err, context.Canceled) {
				t.Errorf("the request returned %v, want canceled, unavailable or outcome unknown", err)
			}
		}
	})
}

// The metrics must be correct before the bootstrap, with a quorum, and after losing it.
func TestMetricsReportLeaderAndMembers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		o := observe(c, nil)
		// The cluster cannot form without n3, which starts only when last is closed.
		last := make(chan struct{})
		var started sync.WaitGroup
		started.Go(func() { c.Start(0) })
		started.Go(func() { c.Start(1) })
		started.Go(func() {
			<-last
			c.Start(2)
		})
		// A missing metric would count as 0, so metricEquals also checks that it exists.
		metricEquals := func(i int, name string, value float64) bool {
			o.mu.Lock()
			began := o.registries[c.Peers[i].ID] != nil
			o.mu.Unlock()
			return began && strings.Contains(o.metrics(c.Peers[i].ID), name+" ") && o.count(t, c.Peers[i].ID, name) == value
		}
		c.eventually("n1 waits for n3", func(context.Context) bool {
			return metricEquals(0, "leasenode_has_leader", 0) && metricEquals(0, "leasenode_members", 3)
		})
		close(last)
		started.Wait()
		c.acquire("k")
		for i, p := range c.Peers {
			c.eventually(p.ID+" serves", func(context.Context) bool {
				return metricEquals(i, "leasenode_has_leader", 1) && metricEquals(i, "leasenode_members", 3) &&
					metricEquals(i, "leasenode_leases_held", 1)
			})
		}
		c.Stop(1)
		c.Stop(2)
		c.eventually("n1 reports no leader", func(context.Context) bool {
			return metricEquals(0, "leasenode_has_leader", 0)
		})
	})
}

// telemetry captures each node's logs and metrics.
type telemetry struct {
	mu         sync.Mutex
	logs       map[string]*logtest.Buffer
	registries map[string]*prometheus.Registry
}

// observe captures the telemetry of c's nodes, and sets their MaxKeys by node ID.
func observe(c *cluster, maxKeys map[string]uint64) *telemetry {
	o := &telemetry{logs: map[string]*logtest.Buffer{}, registries: map[string]*prometheus.Registry{}}
	for _, p := range c.Peers {
		o.logs[p.ID] = &logtest.Buffer{}
	}
	c.configure = func(cfg *node.Config, deps *node.Deps) {
		deps.Logger = hclog.New(&hclog.LoggerOptions{Output: o.logs[cfg.ID]})
		cfg.MaxKeys = maxKeys[cfg.ID]
		o.mu.Lock()
		defer o.mu.Unlock()
		o.registries[cfg.ID] = deps.Registry
	}
	return o
}

// metrics returns a node's metrics in the Prometheus text format.
func (o *telemetry) metrics(id string) string {
	o.mu.Lock()
	registry := o.registries[id]
	o.mu.Unlock()
	result := httptest.NewRecorder()
	promhttp.HandlerFor(registry, promhttp.HandlerOpts{}).ServeHTTP(result, httptest.NewRequest("GET", "/metrics", nil))
	return result.Body.String()
}
