package integration_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/consensus/storage"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/node"
)

// The "bootstrap" is the step in which the initial nodes form a cluster, and store its settings, such as --max-keys.
// observe(c, maxKeys) captures the logs and metrics of the nodes. At each start of a node, it also takes the node's
// --max-keys from the map, so a test changes the flag by changing the map.

// Three nodes start with different values of --max-keys. Each must report the mismatch instead of forming a cluster.
func TestBootstrapRejectsMaxKeysMismatch(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		maxKeys := map[string]uint64{"n1": 5, "n2": 10, "n3": 20}
		o := observe(c, maxKeys)

		// A start blocks until the nodes agree, so each runs in the background.
		cancelStart := make([]context.CancelFunc, 3)
		startErrs := make([]chan error, 3)
		start := func(i int) {
			ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
			cancelStart[i], startErrs[i] = cancel, make(chan error, 1)
			go func() { startErrs[i] <- c.TryStart(ctx, i) }()
		}
		for i := range c.Peers {
			start(i)
			defer func() { cancelStart[i]() }()
		}
		o.expectMismatches(c, 0, "--max-keys is 5 at n1 and 10 at n2", "--max-keys is 5 at n1 and 20 at n3")
		o.expectMismatches(c, 1, "--max-keys is 10 at n2 and 20 at n3", "--max-keys is 10 at n2 and 5 at n1")
		o.expectMismatches(c, 2, "--max-keys is 20 at n3 and 10 at n2", "--max-keys is 20 at n3 and 5 at n1")
		c.eventually("a request is rejected with the mismatch", func(ctx context.Context) bool {
			_, err := c.dial(0).Get(ctx, lease.GetRequest{Key: "k"})
			if err == nil {
				t.Fatal("Get() succeeded before the bootstrap")
			}
			return strings.Contains(err.Error(), "--max-keys is 5 at n1")
		})

		// The bootstrap succeeds once n1 and n2 restart with n3's value.
		for _, i := range []int{0, 1} {
			cancelStart[i]()
			if err := <-startErrs[i]; !errors.Is(err, context.Canceled) || !strings.Contains(err.Error(), "--max-keys is ") {
				t.Errorf("TryStart(%s) = %v, want context.Canceled with the mismatch", c.Peers[i].ID, err)
			}
			maxKeys[c.Peers[i].ID] = 20
		}
		start(0)
		start(1)
		for i := range c.Peers {
			require.NoError(t, <-startErrs[i])
		}
		c.leader()
		o.expectMaxKeys(c, 20)
	})
}

// expectMismatches checks that node i has not bootstrapped, and gives the reasons in its status and once in its log.
func (o *telemetry) expectMismatches(c *cluster, i int, want ...string) {
	c.t.Helper()
	id := c.Peers[i].ID
	client := c.dial(i)
	c.eventually("status of "+id+" reports the mismatches", func(ctx context.Context) bool {
		status, err := client.Status(ctx)
		bootstrapped := status.ClusterID != "" || status.MaxKeys != 0
		return err == nil && !bootstrapped && slices.Equal(status.Mismatches, want)
	})
	for _, mismatch := range want {
		if log := o.logs[id].String(); strings.Count(log, mismatch) != 1 {
			c.t.Errorf("%q should be once in the log of %s:\n%s", mismatch, id, log)
		}
	}
}

// expectMaxKeys checks the key limit in each node's status, metrics and log.
func (o *telemetry) expectMaxKeys(c *cluster, want uint64) {
	c.t.Helper()
	for i, p := range c.Peers {
		client := c.dial(i)
		c.eventually("status of "+p.ID, func(ctx context.Context) bool {
			status, err := client.Status(ctx)
			return err == nil && status.MaxKeys == want && len(status.Mismatches) == 0
		})
		c.eventually("metrics of "+p.ID, func(context.Context) bool {
			return strings.Contains(o.metrics(p.ID), fmt.Sprintf("leasenode_max_keys %d\n", want))
		})
		if log := o.logs[p.ID].String(); !strings.Contains(log, fmt.Sprintf("max_keys=%d\n", want)) {
			c.t.Errorf("%s did not log max_keys:\n%s", p.ID, log)
		}
	}
}

// After the bootstrap, a node ignores a different --max-keys and logs a warning.
func TestMaxKeysFlagIsIgnoredAfterBootstrap(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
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
			t.Errorf("Acquire() of a third key = %v, want the limit of 2", err)
		}
		client := c.dial()
		c.eventually("the status reports both keys", func(ctx context.Context) bool {
			status, err := client.Status(ctx)
			return err == nil && status.Keys == 2
		})
		for i, p := range c.Peers {
			if log, want := o.logs[p.ID].String(), fmt.Sprintf("flag=--max-keys value=%d initial_value=2", 100+i); strings.Count(log, want) != 1 {
				t.Errorf("%s did not log %q exactly once:\n%s", p.ID, want, log)
			}
		}
	})
}

// The nodes restart with different flags between the bootstrap and the first election.
func TestMaxKeysSurvivesRestartBeforeFirstElection(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		o := observe(c, map[string]uint64{"n1": 100, "n2": 200, "n3": 300})
		settings := fsm.DefaultSettings()
		settings.MaxKeys = 2
		c.writeMembership(settings)
		c.startAll()
		o.expectMaxKeys(c, 2)
	})
}

// A new node needs 80 MiB of free space. It must refuse to initialize a cluster with 70, and succeed with 80.
func TestBootstrapRequiresFreeDiskSpace(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		o := observe(c, nil)
		free := uint64(70 << 20)
		inner := c.configure
		c.configure = func(cfg *node.Config, deps *node.Deps) {
			inner(cfg, deps)
			deps.FreeSpace = func(string) (uint64, error) { return free, nil }
		}
		_, err := c.Open(c.within(time.Minute), 0)
		small, ok := errors.AsType[*storage.SmallDiskError](err)
		if !ok || small.Needed != 80<<20 || !strings.Contains(err.Error(), "a new node needs 80 MiB of free disk space, but ") {
			t.Fatalf("Open() = %v, want a SmallDiskError for 80 MiB", err)
		}
		if logged := o.logs["n1"].String(); strings.Contains(logged, "initialized") {
			t.Errorf("initialized despite the small disk:\n%s", logged)
		}
		free = 80 << 20
		c.Start(0)
		if logged := o.logs["n1"].String(); !strings.Contains(logged, "the cluster is initialized") {
			t.Errorf("initialization was not logged:\n%s", logged)
		}
	})
}
