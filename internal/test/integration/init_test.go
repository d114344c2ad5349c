package integration_test

import (
	"context"
	"errors"
	"os"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/node"
)

// Empty nodes form a cluster only when an operator calls Init. Nodes 0, 1 and 2 are named n1, n2 and n3, and c.Node(i)
// is nil until node i has started as a member.

// startEmpty starts nodes in the background, and leaves init to the test.
func (c *cluster) startEmpty(nodes ...int) {
	var starting sync.WaitGroup
	c.ManualInit = true
	c.t.Cleanup(starting.Wait)
	for _, i := range nodes {
		starting.Go(func() {
			if err := c.TryStart(c.t.Context(), i); err != nil && !errors.Is(err, context.Canceled) {
				c.t.Error(err)
			}
		})
	}
}

// Three operators call Init at once, each with another epoch floor: the number above which all epochs begin. One wins.
// Init can then be repeated with the winner's floor, but with no other.
func TestConcurrentInitsAgreeOnOneFloor(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		c.startEmpty(0, 1, 2)
		ctx := c.within(time.Minute)
		accepted := make(chan uint64, 3)
		var inits sync.WaitGroup
		for i := range 3 {
			operator := c.dial(i)
			floor := uint64(1000 * (i + 1))
			inits.Go(func() {
				if _, err := operator.Init(ctx, lease.InitRequest{EpochFloor: floor}); err == nil {
					accepted <- floor
				}
			})
		}
		inits.Wait()
		if len(accepted) != 1 {
			t.Fatalf("%d floors were accepted, want 1", len(accepted))
		}
		floor, anyNode := <-accepted, c.dial()
		if result, err := anyNode.Init(ctx, lease.InitRequest{EpochFloor: floor}); err != nil || !result.Existed {
			t.Errorf("retried Init() = %+v, %v, want Existed", result, err)
		}
		for other, want := range map[uint64]lease.Code{
			0:                       lease.CodeInitRejected,
			lease.MaxEpochFloor + 1: lease.CodeInvalid,
		} {
			if _, err := anyNode.Init(ctx, lease.InitRequest{EpochFloor: other}); lease.CodeOf(err) != want {
				t.Errorf("Init(EpochFloor: %d) = %v, want %v", other, err, want)
			}
		}
		result, err := anyNode.Acquire(ctx, lease.AcquireRequest{Key: "k", Owner: "o", TTL: time.Hour})
		if err != nil || result.Record.Epoch != floor+1 {
			t.Errorf("Acquire() with floor %d = %+v, %v, want the next epoch", floor, result, err)
		}
	})
}

// A client's endpoints are an empty node and an existing cluster. In either order, Init must fail and change nothing,
// so the last Init still finds the node empty.
func TestInitChecksAllEndpointsFirst(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		empty := newCluster(t, 1)
		other := newClusterOn(t, empty.Network(), 1)
		empty.startEmpty(0)
		other.Start(0)
		ctx := empty.within(time.Minute)
		for _, endpoints := range [][]string{{empty.APIs[0], other.APIs[0]}, {other.APIs[0], empty.APIs[0]}} {
			mixed, err := empty.Dial(endpoints)
			require.NoError(t, err)
			t.Cleanup(func() { _ = mixed.Close() })
			if _, err := mixed.Init(ctx, lease.InitRequest{}); lease.CodeOf(err) != lease.CodeInitRejected {
				t.Errorf("Init() with endpoints %v = %v, want a rejection", endpoints, err)
			}
		}
		_, err := empty.dial().Init(ctx, lease.InitRequest{ExpectedID: "other"})
		if lease.CodeOf(err) != lease.CodeInitRejected {
			t.Errorf("Init() with another ID = %v, want a rejection", err)
		}
		planned, err := empty.dial().Init(ctx, lease.InitRequest{DryRun: true})
		if err != nil || planned.ClusterID == "" {
			t.Fatalf("Init(DryRun) = %+v, %v, want a cluster ID", planned, err)
		}
		result, err := empty.dial().Init(ctx, lease.InitRequest{ExpectedID: planned.ClusterID})
		if err != nil || result.Existed {
			t.Errorf("Init() of only the empty node = %+v, %v, want a new cluster", result, err)
		}
	})
}

// A cluster grows from n1 alone to three nodes, and n1 is wiped. Its flags still list only itself, so Init could create
// a second cluster. n1 must learn of the existing one from the members that dial it, and refuse.
func TestInitIsRejectedAtAWipedInitialMemberOfAGrownCluster(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		c.InitialMembers = 1
		o := observe(c, nil)
		c.Start(0)
		c.startEmpty(1, 2)
		// change retries a membership change at node at until it succeeds.
		change := func(at int, action lease.MemberAction, id string) {
			operator := c.dial(at)
			c.eventually(string(action)+" "+id, func(ctx context.Context) bool {
				return operator.ChangeMember(ctx, lease.MemberChange{Action: action, ID: id}) == nil
			})
		}
		for _, action := range []lease.MemberAction{lease.MemberAdd, lease.MemberPromote} {
			change(0, action, "n2")
			change(0, action, "n3")
		}

		c.Stop(0)
		require.NoError(t, os.RemoveAll(c.Config(0).DataDir))
		c.startEmpty(0)
		c.eventually("n1 requests to join", func(context.Context) bool {
			return strings.Contains(o.logs["n1"].String(), "a member with this name has another data directory")
		})
		_, err := c.dial(0).Init(c.within(time.Minute), lease.InitRequest{})
		if lease.CodeOf(err) != lease.CodeInitRejected {
			t.Errorf("Init() = %v, want a rejection", err)
		}

		// The right way back for n1 is to replace its former self.
		change(1, lease.MemberReplace, "n1")
		c.eventually("n1 is a member", func(context.Context) bool { return c.Node(0) != nil })
	})
}

// n1 is a cluster of one. An empty n2 starts without --join, and with a member list that includes n1 but is otherwise
// wrong. It must refuse Init, and ask to join: first as a new member, and after a wipe as its own replacement.
//
// Each case makes that list from n1, n2 and n3. It lacks n2, has an even or a larger number of nodes, or has another
// address for n2.
func TestEmptyNodeJoinsWithAnyList(t *testing.T) {
	t.Parallel()
	for name, list := range map[string]func(peers []node.Peer) []node.Peer{
		"not listed": func(p []node.Peer) []node.Peer { return p[:1] },
		"even":       func(p []node.Peer) []node.Peer { return p[:2] },
		"longer":     func(p []node.Peer) []node.Peer { return p },
		"old address": func(p []node.Peer) []node.Peer {
			return []node.Peer{p[0], {ID: "n2", Addr: "127.0.0.1:1"}, p[2]}
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t, 3)
				c.InitialMembers = 1
				c.Peers[2].Addr = "127.0.0.1:2" // n3 never runs
				c.Start(0)
				c.configure = func(cfg *node.Config, _ *node.Deps) {
					cfg.Cluster = list(c.Peers)
					cfg.Join = nil
				}
				operator := c.dial(0)
				for _, action := range []lease.MemberAction{lease.MemberAdd, lease.MemberReplace} {
					require.NoError(t, os.RemoveAll(c.Config(1).DataDir))
					c.startEmpty(1)
					_, err := c.dial(1).Init(c.within(time.Minute), lease.InitRequest{})
					if lease.CodeOf(err) != lease.CodeInitRejected {
						t.Errorf("Init() = %v, want a rejection", err)
					}
					c.eventually(string(action), func(ctx context.Context) bool {
						return operator.ChangeMember(ctx, lease.MemberChange{Action: action, ID: "n2"}) == nil &&
							c.Node(1) != nil
					})
					c.Stop(1)
				}
				c.Start(1) // a member ignores the list
			})
		})
	}
}

// A cluster that was initialized for a restore must grant nothing until that restore is over. The test sends the four
// steps of a restore. Before each, all nodes restart, and must still reject an acquire.
func TestInitForRestoreGrantsNothingAfterAnyStep(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		c.startEmpty(0, 1, 2)
		const base = 1000
		for i, step := range []fsm.RestoreStep{
			{
				ID:    "r",
				Begin: &fsm.RestoreBegin{BaseEpoch: base, Keys: 1, Settings: fsm.DefaultSettings(), HoldOff: time.Hour},
			},
			{ID: "r", Records: []lease.Record{{Key: "k", Owner: "o", Epoch: 7}}},
			{ID: "r"},          // finishes the restore
			{EndHoldOff: true}, // skips the wait for the old cluster's leases to expire
		} {
			ctx := c.within(time.Minute)
			// Init works through any node, here n3. Repeating it in later rounds changes nothing.
			if _, err := c.dial(2).Init(ctx, lease.InitRequest{AwaitRestore: true}); err != nil {
				t.Fatal(err)
			}
			c.eventually("all nodes run", func(context.Context) bool {
				return c.Node(0) != nil && c.Node(1) != nil && c.Node(2) != nil
			})
			for k := range 3 {
				c.Stop(k)
			}
			c.StartNodes()
			anyNode := c.dial()
			_, err := anyNode.Acquire(ctx, lease.AcquireRequest{Key: "k", Owner: "early", TTL: time.Hour})
			if lease.CodeOf(err) != lease.CodeRestoring {
				t.Fatalf("Acquire() before step %d = %v, want CodeRestoring", i, err)
			}
			// Until the real restore begins, the cluster waits under the placeholder ID "awaited". Finishing that
			// placeholder must fail, or it would open an empty cluster.
			if _, err := anyNode.Restore(ctx, fsm.EncodeRestoreStep(fsm.RestoreStep{ID: "awaited"})); err == nil {
				t.Fatal("a restore finished without beginning")
			}
			if _, err := anyNode.Restore(ctx, fsm.EncodeRestoreStep(step)); err != nil {
				t.Fatal(err)
			}
		}
		result, err := c.dial().Acquire(c.within(time.Minute), lease.AcquireRequest{Key: "k", Owner: "o", TTL: time.Hour})
		if err != nil || result.Record.Epoch != base+1 {
			t.Errorf("Acquire() after the restore = %+v, %v, want the epoch after %d", result, err, base)
		}
	})
}

func TestInitForRestoreRejectsAnOrdinaryCluster(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.Start(0)
		_, err := c.dial().Init(c.within(time.Minute), lease.InitRequest{AwaitRestore: true})
		if lease.CodeOf(err) != lease.CodeInitRejected {
			t.Error(err)
		}
	})
}
