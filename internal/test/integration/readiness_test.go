package integration_test

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/consensus/storage"
	"github.com/leasenode/leasenode/node"
)

// awaitHealth waits until node i reports want, and the status agrees on whether it is ready.
func (c *cluster) awaitHealth(i int, want client.Health) {
	c.t.Helper()
	direct := c.Client([]int{i}, client.WithFixedEndpoints())
	c.eventually(fmt.Sprintf("%s is %+v", c.Peers[i].ID, want), func(ctx context.Context) bool {
		if got, err := direct.Health(ctx); err != nil || got != want {
			return false
		}
		s, err := direct.Status(ctx)
		return err == nil && s.Members[i].Healthy == want.Ready && s.Members[i].Problem == want.Problem
	})
}

// A follower whose disk is full cannot store entries. It must report that it is not ready, and end its watches, which
// would otherwise fall silent. It must recover when it has space again.
func TestFollowerWithAFullDiskIsStalledUntilItHasSpace(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		var full atomic.Value // the id of a node
		c.configure = func(cfg *node.Config, deps *node.Deps) {
			deps.FreeSpace = func(string) (uint64, error) {
				if full.Load() == cfg.ID {
					return 0, nil
				}
				return 1 << 40, nil
			}
		}
		c.monitorOften()
		c.startAll()
		c.acquire("k") // while it is held, the leader keeps writing its clock
		leader := c.leader()
		follower := (leader + 1) % 3
		c.awaitHealth(follower, client.Health{Serving: true, Ready: true})

		leases := leasepb.NewLeaseServiceClient(c.raw(follower))
		var stream leasepb.LeaseService_WatchClient
		var position string
		// watch opens stream, and reads its first message. Later calls resume at the position of the first call.
		watch := func() (err error) {
			stream, err = leases.Watch(c.within(time.Minute), &leasepb.WatchRequest{After: position})
			if err != nil {
				return err
			}
			first, err := stream.Recv()
			position = cmp.Or(position, first.GetPosition())
			return err
		}
		wantStalled := func(what string, err error) {
			t.Helper()
			if status.Code(err) != codes.Unavailable || !strings.Contains(err.Error(), "stalled") {
				t.Fatalf("%s ended with %v, want Unavailable because the node is stalled", what, err)
			}
		}
		c.eventually("the watch starts", func(context.Context) bool { return watch() == nil })

		full.Store(c.Peers[follower].ID)
		var err error
		for err == nil {
			_, err = stream.Recv()
		}
		wantStalled("the open watch", err)
		wantStalled("a resumed watch", watch())
		c.awaitHealth(follower, client.Health{Serving: true, Problem: "disk full: the node cannot append to its log"}) // it still forwards requests
		c.awaitHealth(leader, client.Health{Serving: true, Ready: true})

		full.Store("")
		c.awaitHealth(follower, client.Health{Serving: true, Ready: true})
		c.eventually("the watch resumes", func(context.Context) bool { return watch() == nil })
	})
}

// gatedDisk is a disk whose writes take a millisecond, and wait while gate is full.
type gatedDisk struct {
	storage.Backend
	gate chan struct{}
}

func (d gatedDisk) Write(c storage.LogChange) error {
	d.gate <- struct{}{}
	defer func() { <-d.gate }()
	time.Sleep(time.Millisecond) // without a commit latency, the status has no safe TTL
	return d.Backend.Write(c)
}

// The leader's disk hangs, so it must report that it is not ready. It has no peers, so it cannot notice by falling
// behind them. The same holds when all nodes of a cluster hang at the same entry.
func TestBlockedLeaderIsNotReady(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		gate := make(chan struct{}, 1)
		c.configure = func(_ *node.Config, deps *node.Deps) {
			deps.OpenStores = func(cfg storage.Config) (*storage.Stores, error) {
				cfg.Wrap = func(b storage.Backend) storage.Backend { return gatedDisk{b, gate} }
				return storage.Open(cfg)
			}
		}
		c.monitorOften()
		c.startAll()
		c.acquire("k") // while it is held, the leader keeps writing its clock
		gate <- struct{}{}
		open := sync.OnceFunc(func() { <-gate })
		defer open()
		c.awaitHealth(0, client.Health{Problem: "stalled: a log write, raft or the state machine is blocked"})
		if s, err := c.dial().Status(c.within(time.Minute)); err != nil || len(s.Slow) != 1 || s.SafeTTL <= s.CommitLatency {
			t.Errorf("the status lacks the slow disk or the safe TTL: %+v, %v", s, err)
		}
		open()
		c.awaitHealth(0, client.Health{Serving: true, Ready: true})
	})
}

func TestLeaderWithoutAQuorumIsNotReadyBeforeRaftNotices(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		c.configure = func(_ *node.Config, deps *node.Deps) { deps.Tuning.ElectionTimeout = time.Minute }
		c.startAll()
		leader := c.leader()
		c.Stop((leader + 1) % 3)
		c.Stop((leader + 2) % 3)
		c.awaitHealth(leader, client.Health{Serving: true, Problem: "no contact: a quorum of the voters does not respond"})
		c.Start((leader + 1) % 3)
		c.awaitHealth(leader, client.Health{Serving: true, Ready: true})
	})
}

// The leader loses its quorum, and later steps down. That ends its first problem, but does not make it ready.
func TestLogResolvesAProblemOnlyWhenTheNodeIsReady(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		o := observe(c, nil)
		c.monitorOften()
		c.startAll()
		leader := c.leader()
		// awaitLog waits for text, and returns what was logged since the loss of the quorum.
		awaitLog := func(text string) (since string) {
			c.eventually("the node logs "+text, func(context.Context) bool {
				log := o.logs[c.Peers[leader].ID].String()
				_, since, _ = strings.Cut(log, `not ready: problem="no contact: a quorum`)
				return strings.Contains(since, text)
			})
			return since
		}

		c.Stop((leader + 1) % 3)
		c.Stop((leader + 2) % 3)
		if log := awaitLog(`not ready: problem="no leader is known"`); strings.Contains(log, "problem resolved") {
			t.Fatalf("the log reports a resolution without a quorum:\n%s", log)
		}
		c.Start((leader + 1) % 3)
		awaitLog("problem resolved")
	})
}
