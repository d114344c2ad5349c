package browsertest

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/test/clustertest"
	"github.com/leasenode/leasenode/internal/test/proctest"
	"github.com/leasenode/leasenode/lease"
)

var programs proctest.Binaries

func TestMain(m *testing.M) {
	code := m.Run()
	if err := programs.Remove(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		code = max(code, 1)
	}
	os.Exit(code)
}

// cluster has three nodes that serve the web UI.
type cluster struct {
	*clustertest.Cluster
	urls []string // by node
	c    *client.Client
}

// start runs three nodes as processes, and waits until all serve. It skips the test if there is no browser.
func start(t *testing.T) cluster {
	t.Helper()
	chromium(t) // skip before starting a cluster
	c := cluster{Cluster: clustertest.New(t, programs.Leasenode(t), 3)}
	for _, addr := range c.Endpoints() {
		c.urls = append(c.urls, "http://"+addr+"/")
	}
	c.StartAll()
	c.AwaitServing()
	c.AwaitAgreement() // the tests also open the pages of followers
	c.c = c.Dial()
	return c
}

func containsAll(text string, parts ...string) bool {
	return !slices.ContainsFunc(parts, func(part string) bool { return !strings.Contains(text, part) })
}

// follower returns a node that does not lead.
func (c cluster) follower() int { return (c.Leader() + 1) % len(c.Nodes) }

// acquire acquires a free key.
func (c cluster) acquire(r lease.AcquireRequest) lease.Record {
	c.T.Helper()
	result, err := c.c.Acquire(c.T.Context(), r)
	if err != nil {
		c.T.Fatal(err)
	}
	return result.Record
}

// release ends a lease.
func (c cluster) release(r lease.Record) {
	c.T.Helper()
	if _, err := c.c.Release(c.T.Context(), lease.ReleaseRequest{Key: r.Key, Owner: r.Owner, Epoch: r.Epoch}); err != nil {
		c.T.Fatal(err)
	}
}

// waits queues owner for key until the test ends. A grant is not released.
func (c cluster) waits(key, owner string, ttl time.Duration) {
	c.T.Helper()
	ctx, cancel := context.WithCancel(c.T.Context())
	var waiter sync.WaitGroup
	c.T.Cleanup(func() { cancel(); waiter.Wait() })
	waiter.Go(func() {
		if _, err := c.c.Acquire(ctx, lease.AcquireRequest{Key: key, Owner: owner, TTL: ttl, Wait: lease.MaxWait}); err != nil && ctx.Err() == nil {
			c.T.Errorf("%s waits for %s: %v", owner, key, err)
		}
	})
	c.Eventually(owner+" is in line for "+key, func(ctx context.Context) bool {
		line, err := c.c.Waiters(ctx, lease.WaitersRequest{Key: key})
		return err == nil && slices.ContainsFunc(line.Waiters, func(w lease.Waiter) bool { return w.Owner == owner })
	})
}
