package faulty_test

import (
	"context"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/test/nodetest"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/jepsen-like/internal/faulty"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/node"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const patience = time.Minute

// scene is a cluster of real nodes in this process, on faulty disks.
type scene struct {
	*nodetest.Cluster
	t      *testing.T
	disks  []*faulty.Disk
	broken bool
}

// start returns a cluster of n nodes that serves, broken in a way unless mode is empty.
func start(t *testing.T, n int, mode string) *scene {
	t.Helper()
	s := &scene{t: t, broken: mode != ""}
	for range n {
		s.disks = append(s.disks, faulty.NewDisk())
	}
	s.Cluster = nodetest.New(t, len(s.disks), func(i int, _ *node.Config, deps *node.Deps) {
		deps.OpenStores = s.disks[i].Open
		deps.Exit = func(error) {} // a node that hangs here is the test's to close
		// A node stops only if a quorum agrees against it, so only the last one drops entries.
		if mode != "" && (mode != faulty.DropsEntry || i == n-1) {
			if err := faulty.Break(deps, mode); err != nil {
				t.Error(err)
			}
		}
	})
	s.IgnoreCloseErrors = true
	s.StartNodes()
	s.leader()
	return s
}

// symptomTimeout returns how long to wait for the symptom of a bug. Only a correct cluster, which
// never shows it, gets the short timeout.
func (s *scene) symptomTimeout(short time.Duration) time.Duration {
	if s.broken {
		return patience
	}
	return short
}

func (s *scene) within() context.Context {
	ctx, cancel := context.WithTimeout(s.t.Context(), patience)
	s.t.Cleanup(cancel)
	return ctx
}

// client returns a client of the nodes; of all if none are named.
func (s *scene) client(nodes ...int) *client.Client {
	s.t.Helper()
	return s.Client(nodes, client.WithFixedEndpoints())
}

// leader waits until all nodes name one leader, and returns its number.
func (s *scene) leader() int {
	s.t.Helper()
	leader := -1
	var clients []*client.Client
	for i := range s.Peers {
		clients = append(clients, s.client(i))
	}
	polltest.Eventually(s.t, patience, "all name one leader", func() bool {
		named := map[string]bool{}
		for _, c := range clients {
			status, err := c.Status(s.within())
			if err != nil {
				return false
			}
			named[status.Leader] = true
			leader = -1
			for i, p := range s.Peers {
				if p.ID == status.Leader {
					leader = i
				}
			}
		}
		return len(named) == 1 && leader >= 0
	})
	return leader
}

func acquire(owner, id string) lease.AcquireRequest {
	return lease.AcquireRequest{Key: "k", Owner: owner, TTL: time.Hour, RequestID: id}
}

func (s *scene) acquire(c *client.Client, req lease.AcquireRequest) lease.Record {
	s.t.Helper()
	result, err := c.Acquire(s.within(), req)
	if err != nil {
		s.t.Fatal(err)
	}
	return result.Record
}

func (s *scene) release(c *client.Client, owner string, epoch uint64) {
	s.t.Helper()
	if _, err := c.Release(s.within(), lease.ReleaseRequest{Key: "k", Owner: owner, Epoch: epoch}); err != nil {
		s.t.Fatal(err)
	}
}

func (s *scene) get(c *client.Client, key string, consistency lease.Consistency) lease.Result {
	s.t.Helper()
	result, err := c.Get(s.within(), lease.GetRequest{Key: key, Consistency: consistency})
	if err != nil {
		s.t.Fatal(err)
	}
	return result
}
