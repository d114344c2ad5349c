package raftnet_test

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/raftnet"
)

// Most of these tests cover a "stalled" leader: one that responds to pings, but cannot commit. Its followers replace it
// when the stall exceeds a threshold. That threshold doubles while the new leaders stall too, so that a cluster that
// is slow everywhere does not hold one election after another.
//
// withIdleCluster runs a test in virtual time, and passes it the leader l. Even an idle leader commits an entry every
// second, the "tick" that advances the cluster clock. c.awaitFailover(l, limit) requires another leader within limit.

// stallFailover is the time allowed to replace a stalled leader. It covers the wait for the leader's next tick, the
// threshold and the election. With one nextPing for the leader to notice the stall, and one for its followers, the worst
// case is 1 s + 1.2 s + 2*nextPing + afterSuspicion, or 2.5 s.
const stallFailover = 3 * time.Second

// slowEntries delays the requests of the members that carry entries. Heartbeats and pings stay fast.
func slowEntries(d time.Duration, members ...*member) {
	for _, m := range members {
		m.net.(*memTransport).entryDelay.Store(int64(d))
	}
}

// All nodes report that a large request is arriving, so a stall looks like a lack of bandwidth. That may be the fault
// of the leader's own link, and the first two leaders that stall are replaced. With the third, the followers conclude
// that all links are slow, and tolerate further stalls.
func TestOccasionalLargeEntriesOnSlowLinksCostFewElections(t *testing.T) {
	withIdleCluster(t, 3, func(_ *testing.T, c *cluster, l *member, _ []*member) {
		for _, m := range c.members {
			m.config.Peers.(*pingPort).receiving.Store(true)
		}
		for i := range 3 {
			slowEntries(4*time.Second, l)
			if i < 2 {
				c.awaitFailover(l, stallFailover)
			}
			time.Sleep(stallFailover)
			slowEntries(0, l)
			time.Sleep(5 * time.Second)
			l = c.leader()
		}

		// Further stalls cause no election.
		term := l.Term()
		for range 3 {
			slowEntries(0, c.members...)
			time.Sleep(5 * time.Second)
			slowEntries(3*time.Second, c.members...)
			c.assertStillLeader(l, term)
		}
	})
}

// Five leaders in a row stall. Each of them has worked at first, so the threshold must not double, and every failover
// is equally quick.
func TestLeaderThatCannotReplicateIsReplaced(t *testing.T) {
	withIdleCluster(t, 3, func(_ *testing.T, c *cluster, l *member, _ []*member) {
		for range 5 {
			slowEntries(4*time.Second, l)
			next := c.awaitFailover(l, stallFailover)
			slowEntries(0, l)
			time.Sleep(500 * time.Millisecond)
			l = next
		}
	})
}

// One of four followers is dead, and the leader receives nothing from two others. It cannot commit with the remaining
// follower alone, and must be replaced.
func TestLeaderWithOnlyAMinorityIsReplaced(t *testing.T) {
	withIdleCluster(t, 5, func(_ *testing.T, c *cluster, l *member, followers []*member) {
		c.kill(followers[0])
		c.sever(followers[1], l)
		c.sever(followers[2], l)
		c.awaitFailover(l, stallFailover)
	})
}

// Every commit takes 10 s, so the threshold must grow until a leader can stay. A leader whose disk hangs is
// still replaced quickly.
func TestStallThresholdBacksOffWhenEveryLeaderIsSlow(t *testing.T) {
	withIdleCluster(t, 3, func(t *testing.T, c *cluster, _ *member, _ []*member) {
		slowEntries(10*time.Second, c.members...)
		time.Sleep(time.Minute)
		l := c.leader()
		term := l.Term()
		committed := raftnet.Raft(l.Node).CommitIndex()
		time.Sleep(time.Minute)
		if got := raftnet.Raft(l.Node).CommitIndex(); l.Term() != term || got <= committed {
			t.Errorf("term %d to %d, commit index %d to %d, want commits in one term", term, l.Term(), committed, got)
		}

		// The links recover, and the leader's disk hangs.
		slowEntries(0, c.members...)
		resumeDisk := l.log.hang()
		defer resumeDisk()
		for l.Health().WriteLatency == 0 { // until a write is stuck
			time.Sleep(10 * time.Millisecond)
		}
		c.awaitFailover(l, stallFailover)
	})
}

// Three of five nodes have full disks, so no leader could commit. An acquire fails, and succeeds at the same leader
// once the disks have space again.
func TestQuorumOfFullDisksCausesNoElection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		logs := map[raft.ServerID]*fullLog{}
		c := openClusterWith(t, 5, func(cfg *raftnet.Config) {
			log := &fullLog{LogStore: cfg.Stores.Logs}
			logs[raft.ServerID(cfg.ID)] = log
			cfg.Stores.Logs = log
			cfg.Abstain = log.full.Load // a node with a full disk does not campaign
		})
		defer c.close()
		l := c.leader()
		term := l.Term()
		for _, full := range []bool{true, false} {
			for _, f := range c.others(l)[:3] {
				logs[f.id].full.Store(full)
			}
			if _, err := l.do(acquire(fmt.Sprint(full), "o", time.Hour)); (err != nil) != full {
				t.Errorf("acquire with full = %v: %v, want an error only with full disks", full, err)
			}
		}
		c.assertStillLeader(l, term)
	})
}

func TestLeaderWithSlowLinksStays(t *testing.T) {
	withIdleCluster(t, 3, func(_ *testing.T, c *cluster, l *member, _ []*member) {
		term := l.Term()
		c.setRoundTrip(200*time.Millisecond, l)
		c.write(10 * time.Second)
		c.assertStillLeader(l, term)
	})
}

func TestTickFollowsAWriteWithinItsInterval(t *testing.T) {
	withIdleCluster(t, 1, func(t *testing.T, _ *cluster, l *member, _ []*member) {
		l.mustDo(t, acquire("k", "o", time.Hour))
		written, _ := l.fsm.Clock()
		time.Sleep(raftnet.DefaultTuning().Tick)
		synctest.Wait()
		if now, _ := l.fsm.Clock(); now <= written {
			t.Errorf("the cluster clock is still at %v one interval after a write, want it to advance", now)
		}
	})
}

// Two limits govern the log: how much it may grow before a snapshot is due, and how much of it, the "tail", is kept
// after a snapshot. Both are configured as 1 byte here, but they rise with the size of the newest snapshot, which the
// test reports as that of 100 entries. So of 150 entries, almost 100 must precede the snapshot, and stay in the log.
func TestLogLimitsFollowTheSnapshotSize(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const entries, entryBytes = 100, 4000
		var stores raftnet.Stores
		c := openClusterWith(t, 1, func(cfg *raftnet.Config) {
			cfg.Tuning.SnapshotBytes = 1
			cfg.Tuning.TrailingBytes = 1
			cfg.Stores.SnapshotBytes = func() uint64 { return entries * entryBytes }
			stores = cfg.Stores
		})
		defer c.close()
		for i := range entries * 3 / 2 {
			m := acquire(fmt.Sprint(i), "o", time.Hour)
			m.Attributes = map[string]string{"a": strings.Repeat("x", entryBytes)}
			c.leader().mustDo(t, m)
			time.Sleep(time.Millisecond) // for a snapshot that is due
		}
		snapshots, _ := stores.Snapshots.List()
		first, _ := stores.Logs.FirstIndex()
		if len(snapshots) == 0 || snapshots[0].Index > entries || snapshots[0].Index < first+entries*8/10 {
			t.Errorf("snapshots %+v, first index %d, want a snapshot and a tail of almost %d entries",
				snapshots, first, entries)
		}
	})
}

// A follower's disk hangs, so it falls 60 entries behind. To let it catch up, the leader keeps 40 entries after a
// snapshot, instead of the usual 10. Once the follower has died, the next snapshot leaves only 10.
func TestLogTailIsLongerWhileAFollowerCatchesUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := openClusterWith(t, 3, func(cfg *raftnet.Config) { cfg.Tuning.TrailingBytes = 10 * 600 }) // 10 entries
		defer c.close()
		l := c.leader()
		lagging := c.others(l)[0]
		resumeDisk := lagging.log.hang()
		defer resumeDisk()
		for i := range 60 {
			l.mustDo(t, acquire(fmt.Sprint(i), "o", time.Hour))
		}
		for _, want := range []uint64{40, 10} {
			time.Sleep(1500 * time.Millisecond)
			err := raftnet.TakeSnapshot(l.Node)
			first, _ := l.log.FirstIndex()
			if got := raftnet.Raft(l.Node).LastIndex() + 1 - first; err != nil || got < want || got > want*5/4 {
				t.Errorf("TakeSnapshot() = %v and left %d entries, want about %d", err, got, want)
			}
			c.kill(lagging)
		}
	})
}
