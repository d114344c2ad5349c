package raftnet_test

import (
	"slices"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/raftnet"
)

// fullLog is a log that rejects entries while it is full.
type fullLog struct {
	raftnet.LogStore
	full atomic.Bool
}

func (l *fullLog) StoreLogs(logs []*raft.Log) error { return l.Append(logs, func() {}) }

func (l *fullLog) Append(logs []*raft.Log, accepted func()) error {
	if l.full.Load() {
		return syscall.ENOSPC
	}
	return l.LogStore.Append(logs, accepted)
}

// As in a rolling upgrade: one follower returns, and the other stops. The outages differ,
// so that they end at different points of raft's backoff.
func TestReplicationResumesImmediatelyAfterOutage(t *testing.T) {
	for _, fault := range []string{"partitioned", "needs a snapshot", "full disk"} {
		for _, outage := range []time.Duration{14 * time.Second, 25 * time.Second} {
			t.Run(fault+" for "+outage.String(), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) { writeAfterOutage(t, fault, outage) })
			})
		}
	}
}

// writeAfterOutage makes one follower suffer the fault for the time of the outage. Soon after that, it isolates
// the other follower, so that the next write needs the one that has recovered.
func writeAfterOutage(t *testing.T, fault string, outage time.Duration) {
	logs := map[raft.ServerID]*fullLog{}
	c := openClusterWith(t, 3, func(cfg *raftnet.Config) {
		log := &fullLog{LogStore: cfg.Stores.Logs}
		logs[raft.ServerID(cfg.ID)] = log
		cfg.Stores.Logs = log
		cfg.Tuning.TrailingBytes = 1 // a snapshot discards the entries that a follower has missed
	})
	defer c.close()
	leader := c.leader()
	write := func(key string) {
		began := time.Now()
		_, err := leader.do(acquire(key, "o", time.Second))
		assert.NoError(t, err, "acquire %s", key)
		assert.LessOrEqual(t, time.Since(began), 100*time.Millisecond, "acquire %s", key)
	}
	followers := slices.DeleteFunc(slices.Clone(c.members), func(m *member) bool { return m == leader })
	faulty, healthy := followers[0], followers[1]

	if fault == "full disk" {
		logs[faulty.id].full.Store(true)
	} else {
		c.isolate(faulty)
	}
	for _, key := range []string{"a", "b", "c"} {
		write(key)
	}
	if fault == "needs a snapshot" {
		assert.NoError(t, raftnet.TakeSnapshot(leader.Node))
	}
	time.Sleep(outage)

	c.heal()
	logs[faulty.id].full.Store(false)
	time.Sleep(1500 * time.Millisecond) // it responds to heartbeats again
	c.isolate(healthy)
	write("after")
	c.heal()
}

// A follower has begun an election while partitioned. It ignores the leader from then on, and
// loses each pre-vote, until the leader learns of its term.
func TestReplicationResumesToFollowerInLaterTerm(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := openCluster(t, 3)
		defer c.close()
		leader := c.leader()
		follower := c.members[(slices.Index(c.members, leader)+1)%3]
		c.isolate(follower)
		elect := &raft.TimeoutNowRequest{ProtocolVersion: raft.ProtocolVersionMax}
		direct := leader.net.(*memTransport).InmemTransport // bypasses the partition
		err := direct.TimeoutNow(follower.id, raft.ServerAddress(follower.id), elect, &raft.TimeoutNowResponse{})
		require.NoError(t, err)

		leader.mustDo(t, acquire("k", "o", time.Second))
		written := raftnet.Raft(leader.Node).LastIndex()
		time.Sleep(14 * time.Second)
		c.heal()
		time.Sleep(time.Minute)
		if got := raftnet.Raft(follower.Node).LastIndex(); got < written {
			t.Errorf("follower's last index = %d, want %d", got, written)
		}
	})
}
