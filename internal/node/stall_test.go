package node_test

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/leasenode/leasenode/api"
	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/node"
)

// awaitHealth waits until node i reports want, and the status agrees on whether it is ready.
func (c *cluster) awaitHealth(i int, want client.Health) {
	c.t.Helper()
	own := c.Client([]int{i}, client.WithFixedEndpoints())
	c.eventually(fmt.Sprintf("%s is %+v", c.Peers[i].ID, want), func(ctx context.Context) bool {
		if got, err := own.Health(ctx); err != nil || got != want {
			return false
		}
		s, err := own.Status(ctx)
		return err == nil && s.Members[i].Healthy == want.Ready
	})
}

func TestFollowerWithAFullDiskIsStalledUntilItHasSpace(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	var full atomic.Value // the id of a node
	c.change = func(cfg *node.Config, parts *node.Parts) {
		parts.FreeSpace = func(string) (uint64, error) {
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
	c.awaitHealth(follower, client.Health{Serves: true, Ready: true})

	leases := leasepb.NewLeaseServiceClient(c.raw(follower))
	var stream leasepb.LeaseService_WatchClient
	var position *leasepb.Position
	watch := func() (err error) {
		if stream, err = leases.Watch(c.within(time.Minute), &leasepb.WatchRequest{After: position}); err != nil {
			return err
		}
		first, err := stream.Recv()
		position = cmp.Or(position, first.GetPosition())
		return err
	}
	wantStalled := func(what string, err error) {
		t.Helper()
		if status.Code(err) != codes.Unavailable || !strings.Contains(err.Error(), "stalled") {
			t.Fatalf("%s: %v", what, err)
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
	c.awaitHealth(follower, client.Health{Serves: true}) // it still forwards requests
	c.awaitHealth(leader, client.Health{Serves: true, Ready: true})

	full.Store("")
	c.awaitHealth(follower, client.Health{Serves: true, Ready: true})
	c.eventually("the watch resumes", func(context.Context) bool { return watch() == nil })
}

// stuckState reports the applied index at, unless that is 0.
type stuckState struct {
	api.State
	at atomic.Uint64
}

func (s *stuckState) AppliedIndex() uint64 { return cmp.Or(s.at.Load(), s.State.AppliedIndex()) }

// No peer is ahead of the leader here, as when all nodes hang at the same entry.
func TestLeaderThatDoesNotApplyIsStalled(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1)
	var state stuckState
	c.change = func(_ *node.Config, parts *node.Parts) {
		parts.Wrap = func(consensus api.Consensus, inner api.State) (api.Consensus, api.State) {
			state.State = inner
			return consensus, &state
		}
	}
	c.monitorOften()
	c.startAll()
	c.awaitHealth(0, client.Health{Serves: true, Ready: true})
	state.at.Store(state.AppliedIndex())
	c.acquire("k")
	c.awaitHealth(0, client.Health{})
	state.at.Store(0)
	c.awaitHealth(0, client.Health{Serves: true, Ready: true})
}
