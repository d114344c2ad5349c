package raftnet_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/raftnet"
)

// diskCluster is a cluster of three nodes on real stores.
type diskCluster struct {
	*cluster
	full map[raft.ServerID]*atomic.Bool
}

// withDisks runs test in virtual time. change, if not nil, adjusts the configuration of each node. A node's disk is
// full while its flag in c.full is set.
func withDisks(t *testing.T, change func(*raftnet.Config), test func(*testing.T, diskCluster)) {
	synctest.Test(t, func(t *testing.T) {
		c := diskCluster{full: map[raft.ServerID]*atomic.Bool{}}
		c.cluster = openClusterWith(t, 3, func(cfg *raftnet.Config) {
			stores, full := openStores(t)
			c.full[raft.ServerID(cfg.ID)] = full
			useStores(t, cfg, stores)
			if change != nil {
				change(cfg)
			}
		})
		defer c.close()
		test(t, c)
	})
}

// fill fills the disk of m, and lets simulated time pass until its stores have noticed.
func (c diskCluster) fill(m *member) {
	c.full[m.id].Store(true)
	time.Sleep(time.Second)
}

// grant acquires that many new keys, each in an entry of its own.
func (c diskCluster) grant(leader *member, keys int) {
	for range keys {
		_, err := leader.do(acquire(fmt.Sprint(leader.fsm.Keys()), "o", lease.MinTTL))
		require.NoError(c.t, err)
	}
}

func TestLeaderWithFullDiskStoresConfiguration(t *testing.T) {
	withDisks(t, nil, func(t *testing.T, c diskCluster) {
		leader := c.leader()
		c.fill(leader)
		others := c.others(leader)
		require.NoError(t, raftnet.Raft(leader.Node).RemoveServer(others[0].id, 0, 0).Error())
		// The removed node's acknowledgment can still commit the change, so the remaining follower may get it only
		// after RemoveServer has returned.
		polltest.Eventually(t, time.Second, "the follower has the leader's members", func() bool {
			return slices.Equal(leader.Members(), others[1].Members())
		})
	})
}

// A follower with a full disk cannot store entries. So it must not become the leader or a voter, and the healthy
// follower must stay a voter, or the quorum would need the full one. Demoting the full one is safe.
func TestMemberChangesDoNotRelyOnAFullDisk(t *testing.T) {
	withDisks(t, nil, func(t *testing.T, c diskCluster) {
		leader := c.leader()
		full, healthy := c.others(leader)[0], c.others(leader)[1]
		c.fill(full)
		rejected := func(action lease.MemberAction, m *member) {
			err := leader.ChangeMember(t.Context(), lease.MemberChange{Action: action, ID: string(m.id)})
			if _, ok := errors.AsType[*lease.MemberError](err); !ok {
				t.Fatalf("ChangeMember(%s) = %v, want a MemberError", action, err)
			}
		}
		rejected(lease.MemberTransfer, full)
		rejected(lease.MemberRemove, healthy)
		rejected(lease.MemberDemote, healthy)
		require.NoError(t, leader.ChangeMember(t.Context(), lease.MemberChange{
			Action: lease.MemberDemote,
			ID:     string(full.id),
		}))
		c.full[full.id].Store(false)
		time.Sleep(2 * time.Second) // it catches up
		c.fill(full)
		rejected(lease.MemberPromote, full)
		c.grant(leader, 1)
	})
}

// resendDetector fails the test if a request begins before the index floor.
type resendDetector struct {
	raftnet.Transport
	t     *testing.T
	floor *atomic.Uint64
}

func (d resendDetector) AppendEntries(
	id raft.ServerID, target raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) error {
	if len(args.Entries) > 0 && args.PrevLogEntry < d.floor.Load() {
		d.t.Errorf("the leader has stepped back to entry %d", args.PrevLogEntry)
	}
	return d.Transport.AppendEntries(id, target, args, resp)
}

// A follower with a full disk rejects new entries. The leader must not respond by sending ever older ones.
func TestFullDiskIsNotLogMismatch(t *testing.T) {
	var floor atomic.Uint64
	withDisks(t, func(cfg *raftnet.Config) {
		cfg.Transport = resendDetector{cfg.Transport, t, &floor}
	}, func(_ *testing.T, c diskCluster) {
		leader := c.leader()
		c.fill(c.others(leader)[0])
		floor.Store(leader.fsm.AppliedIndex())
		c.grant(leader, 1)
		time.Sleep(5 * time.Second)
		floor.Store(0)
	})
}

// losingSnapshots hides the snapshots that exist when lose is called, as if they were corrupt.
type losingSnapshots struct {
	raft.SnapshotStore
	lost sync.Map
}

func (s *losingSnapshots) List() ([]*raft.SnapshotMeta, error) {
	all, err := s.SnapshotStore.List()
	return slices.DeleteFunc(all, func(m *raft.SnapshotMeta) bool { _, lost := s.lost.Load(m.ID); return lost }), err
}

func (s *losingSnapshots) lose(t *testing.T) {
	all, err := s.List()
	if len(all) == 0 {
		t.Fatalf("List() returned no snapshots (error %v), want at least one", err)
	}
	for _, m := range all {
		s.lost.Store(m.ID, true)
	}
}

// A follower falls so far behind that it needs a snapshot, and the leader's has become unusable.
func TestLeaderReplacesCorruptSnapshot(t *testing.T) {
	snapshots := map[string]*losingSnapshots{}
	withDisks(t, func(cfg *raftnet.Config) {
		snapshots[cfg.ID] = &losingSnapshots{SnapshotStore: cfg.Stores.Snapshots}
		cfg.Stores.Snapshots = snapshots[cfg.ID]
		cfg.Tuning.SnapshotBytes = 10 * 512 // about 10 entries
		cfg.Tuning.TrailingBytes = 1
		cfg.Tuning.SnapshotInterval = time.Second
	}, func(t *testing.T, c diskCluster) {
		leader := c.leader()
		behind := c.others(leader)[0]
		c.isolate(behind)
		c.grant(leader, 10)
		time.Sleep(5 * time.Second)
		snapshots[string(leader.id)].lose(t)
		c.heal()
		time.Sleep(10 * time.Second)
		if got := behind.fsm.Keys(); got != 10 {
			t.Errorf("follower has %d keys, want 10", got)
		}
	})
}

// The nodes apply the same entries. Through several snapshots of each, no two may take one at about the same entry.
func TestNodesTakeSnapshotsAtDifferentTimes(t *testing.T) {
	withDisks(t, func(cfg *raftnet.Config) {
		cfg.Tuning.SnapshotBytes = 40 * 512 // about 40 entries
	}, func(t *testing.T, c diskCluster) {
		leader := c.leader()
		takenBy := map[uint64]raft.ServerID{} // by log index
		for i := range 100 {
			leader.mustDo(t, acquire(fmt.Sprint(i), "o", time.Hour))
			time.Sleep(100 * time.Millisecond)
			for _, m := range c.members {
				snapshots, err := m.config.Stores.Snapshots.List()
				require.NoError(t, err)
				for _, s := range snapshots {
					takenBy[s.Index] = m.id
					require.NotContains(t, takenBy, s.Index-1)
					require.NotContains(t, takenBy, s.Index+1)
				}
			}
		}
		require.GreaterOrEqual(t, len(takenBy), 6, "distinct snapshots: %v", takenBy)
	})
}

func TestMemberChangeAtDeposedLeaderCanBeRetried(t *testing.T) {
	withDisks(t, nil, func(t *testing.T, c diskCluster) {
		leader := c.leader()
		others := c.others(leader)
		// Hold back the leader's messages until another node leads, which c.leader(leader) waits for. The change thus
		// begins while all nodes look healthy, and its leader is deposed before it can finish.
		release := c.net.hold(link{leader.id, others[0].id}, link{leader.id, others[1].id})
		go func() {
			c.leader(leader)
			release()
		}()
		err := leader.ChangeMember(t.Context(), lease.MemberChange{
			Action: lease.MemberRemove,
			ID:     string(others[0].id),
		})
		if !errors.Is(err, lease.ErrUnavailable) {
			t.Errorf("ChangeMember() = %v, want ErrUnavailable", err)
		}
		c.leader(leader)
	})
}

// A node checks its state file less often as the file grows: it waits one interval per 8 MiB, but at least 1 and at
// most 120. The test pads the file to each size, and counts the checks in 120 intervals.
func TestIntegrityChecksArePacedByFileSize(t *testing.T) {
	const interval, intervals = 10 * time.Millisecond, 120
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		state, err := fsm.Open(fsm.Config{Dir: dir})
		require.NoError(t, err)
		defer state.Close()
		c := openClusterWith(t, 1, func(cfg *raftnet.Config) {
			cfg.FSM = state
			cfg.Tuning.MaintenanceInterval = interval
		})
		defer c.close()
		leader := c.leader()
		checks := func() uint64 {
			synctest.Wait()
			return leader.metric(t, "leasenode_integrity_check_seconds", "").GetHistogram().GetSampleCount()
		}
		for _, step := range []struct{ mib, want int64 }{
			{mib: 1, want: intervals},
			{mib: 32, want: intervals / 4},
			{mib: 1024, want: 1},
		} {
			require.NoError(t, os.Truncate(filepath.Join(dir, "state-1.db"), step.mib<<20))
			before := checks()
			time.Sleep(intervals * interval)
			require.EqualValues(t, step.want, checks()-before, "checks of %d MiB", step.mib)
		}
	})
}
