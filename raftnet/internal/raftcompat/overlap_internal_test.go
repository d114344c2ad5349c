package raftcompat

import (
	"errors"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"
)

// To save time, a leader sends an entry to its followers while it is still writing that entry to its own disk. The
// write is "overlapped", and "pending" until it is durable. raft counts the leader's copy toward the quorum too early,
// so these tests check that a pending entry has no effect.

// gatedStore is a log whose overlapped writes (Append) stay pending until the test sends their outcome to result. Other
// writes do not wait.
type gatedStore struct {
	*raft.InmemStore
	result chan error
	full   atomic.Bool
}

func newGatedStore() *gatedStore {
	return &gatedStore{InmemStore: raft.NewInmemStore(), result: make(chan error)}
}

func (s *gatedStore) Append(entries []*raft.Log, accepted func()) error {
	if s.full.Load() {
		return syscall.ENOSPC
	}
	accepted()
	return errors.Join(<-s.result, s.StoreLogs(entries)) // entries can be readable after a failed sync
}

// gatedNode is a node on a gatedStore. Node.delivered is the last index that has reached its state machine.
type gatedNode struct {
	*Node
	disk *gatedStore
}

// durable returns the last index on the node's disk.
func (n gatedNode) durable() uint64 {
	last, _ := n.disk.LastIndex()
	return last
}

// commandIndex is the index of a test's first command. It follows the bootstrap configuration and the leader's
// no-op.
const commandIndex = 3

// settle lets simulated time pass until followers have been sent the commit index.
func settle() {
	time.Sleep(2 * raft.DefaultConfig().CommitTimeout)
	synctest.Wait()
}

// withLeader runs a test on two nodes without log caches. It runs it twice: with the follower as a voter, and as a
// learner, where the leader is a quorum by itself.
func withLeader(t *testing.T, test func(t *testing.T, leader, follower gatedNode)) {
	for _, suffrage := range []raft.ServerSuffrage{raft.Voter, raft.Nonvoter} {
		t.Run(suffrage.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				members := twoVoters()
				members.Servers[1].Suffrage = suffrage
				_, a := raft.NewInmemTransport("a")
				_, b := raft.NewInmemTransport("b")
				a.Connect("b", b)
				b.Connect("a", a)
				leader := startGatedNode(t, a, members)
				follower := startGatedNode(t, b, members)
				leader.Campaign(0, func() bool { return true })
				settle()
				test(t, leader, follower)
			})
		})
	}
}

func startGatedNode(t *testing.T, transport *raft.InmemTransport, members raft.Configuration) gatedNode {
	conf := raft.DefaultConfig()
	store := newGatedStore()
	snapshots := raft.NewInmemSnapshotStore()
	conf.LocalID = raft.ServerID(transport.LocalAddr())
	conf.Logger = hclog.NewNullLogger()
	conf.ElectionTimeout = time.Minute
	require.NoError(t, raft.BootstrapCluster(conf, store, store, snapshots, transport, members))
	n, err := New(t.Context(), Config{
		Raft:      conf,
		FSM:       &nopFSM{},
		Logs:      store,
		Stable:    store,
		Snapshots: snapshots,
		Transport: plainTransport{transport},
		Logger:    conf.Logger,
		Abstain:   neverAbstain,
		Recovered: func(raft.ServerID, time.Time) bool { return true },
		OnFailure: func(err error) { t.Error(err) },
	})
	require.NoError(t, err)
	t.Cleanup(func() {
		close(store.result)
		_ = n.Close()
	})
	return gatedNode{n, store}
}

func requireNotApplied(t *testing.T, nodes ...gatedNode) {
	t.Helper()
	time.Sleep(nodes[0].notifier.repeatAfter) // for the notice that was held back
	settle()
	for _, n := range nodes {
		require.Less(t, n.delivered.Load(), uint64(commandIndex), "applied index of %v", n.Node)
	}
}

// The follower stores the entry, and raft considers it committed. No node may apply it until the leader's write ends.
func TestOverlappedWriteIsReplicatedButNotApplied(t *testing.T) {
	withLeader(t, func(t *testing.T, leader, follower gatedNode) {
		future := leader.Apply(nil, 0)
		requireNotApplied(t, leader, follower)
		require.EqualValues(t, commandIndex, follower.durable())
		require.EqualValues(t, commandIndex, leader.CommitIndex(), "raft counts the pending copy")

		leader.disk.result <- nil
		require.NoError(t, future.Error())
		settle()
		require.EqualValues(t, commandIndex, leader.delivered.Load())
		require.EqualValues(t, commandIndex, follower.delivered.Load())
	})
}

func TestOverlappedWriteThatFailsIsNeverApplied(t *testing.T) {
	withLeader(t, func(t *testing.T, leader, follower gatedNode) {
		leader.Apply(nil, 0)
		settle()
		leader.disk.result <- syscall.EIO
		requireNotApplied(t, leader, follower)
		require.ErrorContains(t, leader.Snapshot().Error(), syscall.EIO.Error())
	})
}

// A full disk rejects the write before it overlaps, so the entry is never sent, and the leader steps down. With free
// space, it can lead and write again.
func TestOverlappedWriteIsRejectedByFullDisk(t *testing.T) {
	withLeader(t, func(t *testing.T, leader, follower gatedNode) {
		leader.disk.full.Store(true)
		require.ErrorIs(t, leader.Apply(nil, 0).Error(), syscall.ENOSPC)
		settle()
		require.Equal(t, raft.Follower, leader.State())
		require.EqualValues(t, commandIndex-1, follower.durable())

		leader.disk.full.Store(false)
		leader.Campaign(0, func() bool { return true })
		settle()
		future := leader.Apply(nil, 0)
		leader.disk.result <- nil
		require.NoError(t, future.Error())
		require.Equal(t, future.Index(), leader.delivered.Load())
	})
}

// Only commands overlap. A membership change and a barrier are written directly, so they do not stop at the gate.
func TestOverlappedWriteExcludesOtherEntryTypes(t *testing.T) {
	withLeader(t, func(t *testing.T, leader, _ gatedNode) {
		leader.DemoteVoter("b", 0, time.Second)
		leader.Barrier(time.Second)
		settle()
		require.EqualValues(t, commandIndex+1, leader.durable())
	})
}

// Each operation must block while the write of a command is pending.
func TestOverlappedWriteIsAwaited(t *testing.T) {
	for name, operation := range map[string]func(gatedNode) error{
		"entries":  func(n gatedNode) error { return n.stores.StoreLog(&raft.Log{Index: commandIndex + 1}) },
		"deletion": func(n gatedNode) error { return n.Log.DeleteRange(1, 1) },
		"vote":     func(n gatedNode) error { return n.stores.Set([]byte("LastVoteCand"), []byte("b")) },
		// A new leader asks whether this node has the pending entry. A yes would count as a durable copy.
		"acknowledgment": func(n gatedNode) error {
			return n.filter.call(raft.RPC{Command: &raft.AppendEntriesRequest{
				RPCHeader:    localHeader(),
				Term:         n.CurrentTerm() + 1,
				PrevLogEntry: commandIndex,
				PrevLogTerm:  n.CurrentTerm(),
			}}).Error
		},
		"close": gatedNode.Close,
	} {
		t.Run(name, func(t *testing.T) {
			withLeader(t, func(t *testing.T, leader, follower gatedNode) {
				// The follower stops responding. If it is a voter, the entry then cannot commit, so the state machine
				// is not waiting for the write. The leader also steps down, without a new term, which would be a write.
				follower.filter.stopForwarding()
				leader.Apply(nil, 0)
				time.Sleep(2 * raft.DefaultConfig().LeaderLeaseTimeout)

				done := make(chan error, 1)
				go func() { done <- operation(leader) }()
				time.Sleep(time.Second)
				require.Empty(t, done, "the operation ended before the write")
				leader.disk.result <- nil
				require.NoError(t, <-done)
			})
		})
	}
}

// The entries 5 and 6 are pending, and their write has failed. Each case is a range before, across or behind the start
// of that write.
func TestOverlappedWriteLimitsRangesThatReachIt(t *testing.T) {
	batch := func(first, last uint64) (entries []*raft.Log) {
		for index := first; index <= last; index++ {
			entries = append(entries, &raft.Log{Index: index})
		}
		return entries
	}
	w := &pendingWrite{entries: batch(5, 6), done: make(chan struct{}), err: syscall.EIO}
	close(w.done)
	stores := &overlappedStores{LogStore: newGatedStore()}
	stores.pending.Store(w)
	require.NoError(t, stores.LogStore.StoreLogs(batch(1, 4)))
	_, unconnected := raft.NewInmemTransport("a")

	for first := uint64(3); first <= 6; first++ {
		for last := first; last <= 6; last++ {
			var delivered atomic.Uint64
			state := &durableFSM{BatchingFSM: configurationFSM{&nopFSM{}, nil, &delivered}, stores: stores}
			state.ApplyBatch(batch(first, last))
			require.Less(t, delivered.Load(), w.first(), "applied of %d to %d", first, last)
			require.Equal(t, last >= w.first(), state.err != nil, "%d to %d were skipped", first, last)
		}

		request := &raft.AppendEntriesRequest{LeaderCommitIndex: first}
		_ = commitLimiter{plainTransport{unconnected}, stores}.AppendEntries("b", "b", request, nil)
		require.Equal(t, min(first, 4), request.LeaderCommitIndex)

		var entry raft.Log
		require.NoError(t, stores.GetLog(first, &entry))
		require.Equal(t, first, entry.Index)
	}
}

// A configuration counts wherever it is in a batch: its write is not overlapped, and it is noted when it is applied.
func TestConfigurationIsFoundAnywhereInBatch(t *testing.T) {
	for position := range 3 {
		entries := []*raft.Log{{Index: 1}, {Index: 2}, {Index: 3}}
		entries[position].Type = raft.LogConfiguration
		entries[position].Data = raft.EncodeConfiguration(twoVoters())
		require.False(t, onlyCommands(entries), "position %d", position)

		committed := newCommittedConfiguration()
		configurationFSM{&nopFSM{}, committed, new(atomic.Uint64)}.ApplyBatch(entries)
		committed.set(0, raft.Configuration{}) // an older one is ignored
		_, got := committed.Get()
		require.Equal(t, twoVoters(), got, "position %d", position)
	}
}
