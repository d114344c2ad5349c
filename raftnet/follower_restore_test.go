package raftnet_test

import (
	"bytes"
	"errors"
	"io"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/consensus/peer"
	"github.com/leasenode/leasenode/raftnet"
)

// These tests play the leaders of one follower f, with the helpers of follower_test.go. log.through(last, term)
// extends the leader's log, f.replicate(log, request) sends entries, and f.install(log, index)
// sends a snapshot.

// A snapshot can contain more than its label says. Here the first is labeled with index 5, but has the state at 9. raft
// therefore takes a second snapshot, at 7, for the newer one. Installing it must not take the state back.
func TestSnapshotDoesNotRollBackState(t *testing.T) {
	withFollower(t, func(t *testing.T, f *follower) {
		log := newLeaderLog().through(9, 2)
		request, data := f.snapshotOf(log, 9)
		request.LastLogIndex = 5 // the leader applied more entries before it wrote the snapshot
		require.NoError(t, f.send(request, bytes.NewReader(data)))
		f.wantApplied(9)
		log = log.through(11, 3)
		f.install(log, 7)
		f.wantApplied(9)
		f.replicate(log, appendRequest{first: 8, last: 11, commit: 11})
		f.wantApplied(11)
	})
}

// A node that has installed those two snapshots has applied more than any label or its log says, and is intact.
func TestSnapshotThatExceedsItsLabelIsNoRollback(t *testing.T) {
	withFollower(t, func(t *testing.T, f *follower) {
		identity, err := peer.OpenIdentity(t.TempDir(), "n0")
		require.NoError(t, err)
		table := peer.Table{{ID: "n0", Addr: "n0", Incarnation: identity.Incarnation}}
		require.NoError(t, identity.Join(peer.InitialMembership(table), fsm.DefaultSettings()))
		store := raft.NewInmemStore()
		snapshots, err := raft.NewFileSnapshotStore(t.TempDir(), 2, io.Discard)
		require.NoError(t, err)
		stores := raftnet.Stores{Logs: &slowLog{LogStore: store}, Stable: store, Snapshots: snapshots}
		require.NoError(t, raftnet.InitLog(identity, stores))
		for label, content := range map[uint64]uint64{5: 9, 7: 7} {
			_, data := f.snapshotOf(newLeaderLog().through(9, 2), content)
			if label == 7 { // as in a test of an upgrade
				data[len("LEASENOD")]++
			}
			sink, err := snapshots.Create(raft.SnapshotVersionMax, label, 2, raft.Configuration{}, 1, nil)
			require.NoError(t, err)
			_, err = sink.Write(data)
			require.NoError(t, errors.Join(err, sink.Close()))
		}
		identity.Progress = 9
		require.ErrorContains(t, raftnet.InitLog(identity, stores), "upgrade to a newer leasenode")
		stores.EntryVersion = fsm.EntryVersion + 1
		require.NoError(t, raftnet.InitLog(identity, stores))
		identity.Progress = 10
		require.ErrorContains(t, raftnet.InitLog(identity, stores), "older copy")
	})
}

// The follower stores a snapshot at 6, and deletes the entries that it covers, but then fails to load it into the state
// machine. raft still believes in those entries, so no further request may reach it while the node stops.
func TestRaftGetsNoRequestAfterAFailedRestore(t *testing.T) {
	withFollower(t, func(t *testing.T, f *follower) {
		log := newLeaderLog().through(9, 2)
		f.replicate(log, appendRequest{first: 2, last: 4, commit: 2})
		request, data := f.snapshotOf(log, 6)
		require.NoError(t, f.fsm.Close()) // makes the restore fail
		go func() { _ = f.send(request, bytes.NewReader(data)) }()
		<-f.failures
		raftnet.Cancel(f.Node) // begins to stop the node, but leaves raft running
		synctest.Wait()
		// Entries 3 and 4 are deleted, so raft would panic when it commits them.
		err := f.leader.AppendEntries("n0", "n0", &raft.AppendEntriesRequest{
			RPCHeader: fromLeader(), Term: 3, PrevLogEntry: 4, PrevLogTerm: 2, Entries: log[5:], LeaderCommitIndex: 9,
		}, &raft.AppendEntriesResponse{})
		if err == nil {
			t.Error("AppendEntries() after a failed restore succeeded, want an error")
		}
	})
}
