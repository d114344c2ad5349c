package integration_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/consensus/storage"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/node"
)

// logBook is a log that a test reads while it is written.
type logBook struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (l *logBook) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(p)
}

func (l *logBook) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

// observed is what the nodes of a cluster say of themselves.
type observed struct {
	mu         sync.Mutex
	logs       map[string]*logBook
	registries map[string]*prometheus.Registry
}

// observe has c's nodes log to books and count in registries of the test's, and gives
// them maxKeys by their order.
func observe(c *cluster, maxKeys map[string]uint64) *observed {
	o := &observed{logs: map[string]*logBook{}, registries: map[string]*prometheus.Registry{}}
	for _, p := range c.Peers {
		o.logs[p.ID] = &logBook{}
	}
	c.change = func(cfg *node.Config, deps *node.Deps) {
		deps.Logger = hclog.New(&hclog.LoggerOptions{Output: o.logs[cfg.ID]})
		cfg.MaxKeys = maxKeys[cfg.ID]
		o.mu.Lock()
		defer o.mu.Unlock()
		o.registries[cfg.ID] = deps.Registry
	}
	return o
}

// metrics returns what Prometheus would be told by node id.
func (o *observed) metrics(id string) string {
	o.mu.Lock()
	registry := o.registries[id]
	o.mu.Unlock()
	result := httptest.NewRecorder()
	promhttp.HandlerFor(registry, promhttp.HandlerOpts{}).ServeHTTP(result, httptest.NewRequest("GET", "/metrics", nil))
	return result.Body.String()
}

func TestNodesWithOtherMaxKeysFoundNoCluster(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	maxKeys := map[string]uint64{"n1": 5, "n2": 10, "n3": 20}
	o := observe(c, maxKeys)
	starting := make([]context.CancelFunc, 3)
	ended := make([]chan error, 3)
	start := func(i int) {
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		starting[i], ended[i] = cancel, make(chan error, 1)
		go func() { ended[i] <- c.TryStart(ctx, i) }()
	}
	for i := range c.Peers {
		start(i)
		defer func() { starting[i]() }()
	}
	for i, want := range []string{"--max-keys is 5 at n1 and 10 at n2|--max-keys is 5 at n1 and 20 at n3", "--max-keys is 10 at n2 and 20 at n3|--max-keys is 10 at n2 and 5 at n1", "--max-keys is 20 at n3 and 10 at n2|--max-keys is 20 at n3 and 5 at n1"} {
		client := c.dial(i)
		c.eventually("status of "+c.Peers[i].ID+" says in what the nodes differ", func(ctx context.Context) bool {
			status, err := client.Status(ctx)
			return err == nil && strings.Join(status.Mismatches, "|") == want && status.ClusterID == "" && status.MaxKeys == 0
		})
		for part := range strings.SplitSeq(want, "|") {
			if log := o.logs[c.Peers[i].ID].String(); strings.Count(log, part) != 1 {
				t.Errorf("%q should be once in the log of %s:\n%s", part, c.Peers[i].ID, log)
			}
		}
	}
	c.eventually("a call is refused with the difference", func(ctx context.Context) bool {
		_, err := c.dial(0).Get(ctx, lease.GetRequest{Key: "k"})
		if err == nil {
			t.Fatal("a call is served")
		}
		return strings.Contains(err.Error(), "--max-keys is 5 at n1")
	})
	// Two are started again with what the third has, and the cluster is founded.
	for _, i := range []int{0, 1} {
		starting[i]()
		if err := <-ended[i]; !errors.Is(err, context.Canceled) || !strings.Contains(err.Error(), "--max-keys is ") {
			t.Errorf("%s: %v", c.Peers[i].ID, err)
		}
		maxKeys[c.Peers[i].ID] = 20
	}
	start(0)
	start(1)
	for i := range c.Peers {
		if err := <-ended[i]; err != nil {
			t.Fatal(err)
		}
	}
	c.leader()
	o.expectMaxKeys(c, 20)
}

// expectMaxKeys holds that each node knows that there may be so many keys, and that there
// is one less in the first place.
func (o *observed) expectMaxKeys(c *cluster, want uint64) {
	c.t.Helper()
	for i, p := range c.Peers {
		client := c.dial(i)
		c.eventually("status of "+p.ID, func(ctx context.Context) bool {
			status, err := client.Status(ctx)
			return err == nil && status.MaxKeys == want && len(status.Mismatches) == 0
		})
		if line := fmt.Sprintf("leasenode_max_keys %d\n", want); !strings.Contains(o.metrics(p.ID), line) {
			c.t.Errorf("%s does not count %q", p.ID, line)
		}
		if log := o.logs[p.ID].String(); !strings.Contains(log, fmt.Sprintf("max_keys=%d\n", want)) {
			c.t.Errorf("%s does not log it:\n%s", p.ID, log)
		}
	}
}

// After the founding the flag has no effect, whoever leads, and each node that was given
// another value says so.
func TestMaxKeysIsThatOfTheBootstrap(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	maxKeys := map[string]uint64{"n1": 2, "n2": 2, "n3": 2}
	o := observe(c, maxKeys)
	c.startAll()
	c.acquire("a")
	for i, p := range c.Peers {
		c.Stop(i)
		maxKeys[p.ID] = uint64(100 + i)
	}
	c.startAll()
	c.acquire("b")
	o.expectMaxKeys(c, 2)
	_, err := c.dial().Acquire(c.within(time.Minute), lease.AcquireRequest{Key: "c", Owner: "o", TTL: time.Hour})
	if exhausted, ok := errors.AsType[*lease.ExhaustedError](err); !ok || exhausted.Limit != 2 {
		t.Errorf("a third key: %v", err)
	}
	client := c.dial()
	c.eventually("both keys are counted, also by a node that is behind", func(ctx context.Context) bool {
		status, err := client.Status(ctx)
		return err == nil && status.Keys == 2
	})
	for i, p := range c.Peers {
		if log, want := o.logs[p.ID].String(), fmt.Sprintf("flag=--max-keys value=%d initial_value=2", 100+i); strings.Count(log, want) != 1 {
			t.Errorf("%s does not say %q once:\n%s", p.ID, want, log)
		}
	}
}

// Nobody has led when the nodes are started again with other flags: then the first leader
// has what they agreed on.
func TestMaxKeysIsThatOfTheBootstrapBeforeAnybodyLeads(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	o := observe(c, map[string]uint64{"n1": 100, "n2": 200, "n3": 300})
	settings := fsm.DefaultSettings()
	settings.MaxKeys = 2
	c.found(settings)
	c.startAll()
	o.expectMaxKeys(c, 2)
}

// TestASmallDiskFoundsNoCluster holds that a node whose disk has no space for a log says so before it
// founds a cluster, and founds it when there is space.
func TestASmallDiskFoundsNoCluster(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1)
	o := observe(c, nil)
	free := uint64(70 << 20)
	inner := c.change
	c.change = func(cfg *node.Config, deps *node.Deps) {
		inner(cfg, deps)
		deps.FreeSpace = func(string) (uint64, error) { return free, nil }
	}
	_, err := c.Open(c.within(time.Minute), 0)
	small, ok := errors.AsType[*storage.SmallDiskError](err)
	if !ok || small.Needed != 80<<20 || !strings.Contains(err.Error(), "a new node needs 80 MiB of free disk space, but ") {
		t.Fatalf("got %v", err)
	}
	if logged := o.logs["n1"].String(); strings.Contains(logged, "initialized") {
		t.Errorf("it says %s", logged)
	}
	free = 80 << 20
	c.Start(0)
	if logged := o.logs["n1"].String(); !strings.Contains(logged, "the cluster is initialized") {
		t.Errorf("it says %s", logged)
	}
}
