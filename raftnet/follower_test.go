package raftnet_test

import (
	"bytes"
	"errors"
	"io"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/consensus/peer"
	"github.com/leasenode/leasenode/internal/consensus/storage"
	"github.com/leasenode/leasenode/internal/test/memdir"
	"github.com/leasenode/leasenode/raftnet"
)

// follower is one node of three, on real stores. The test plays its leaders.
type follower struct {
	*member
	t        *testing.T
	stores   *storage.Stores
	leader   *raft.InmemTransport
	failures chan error
}

// withFollower runs test in virtual time against the node n0. The other two members do not exist: f.leader sends
// requests in the name of n1. An election timeout of an hour keeps raft from campaigning meanwhile.
func withFollower(t *testing.T, test func(t *testing.T, f *follower)) {
	synctest.Test(t, func(t *testing.T) {
		f := &follower{t: t, failures: make(chan error, 1)}
		f.stores, _ = openStores(t)
		c := &cluster{t: t, net: newNetwork(), change: func(cfg *raftnet.Config) {
			useStores(t, cfg, f.stores)
			cfg.Tuning.ElectionTimeout, cfg.Tuning.SnapshotBytes = time.Hour, 20*530 // about 20 entries
			cfg.OnFailure = func(err error) { f.failures <- err }
		}}
		_, own := raft.NewInmemTransport("n0")
		_, f.leader = raft.NewInmemTransportWithTimeout("n1", time.Minute)
		f.leader.Connect("n0", own)
		var table peer.Table
		for _, id := range []string{"n0", "n1", "n2"} {
			table = append(table, peer.Member{ID: id, Addr: id, Incarnation: id})
		}
		f.member = c.openMember(table, "n0", &memTransport{InmemTransport: own, id: "n0", net: c.net})
		c.members = append(c.members, f.member)
		defer c.close()
		test(t, f)
	})
}

// openStores opens real stores on a disk that is full while the returned flag is set.
func openStores(t *testing.T) (*storage.Stores, *atomic.Bool) {
	full, fail := &atomic.Bool{}, func(err error) { t.Error(err) }
	stores, err := storage.Open(storage.Config{
		Dir:            memdir.New(t),
		Logger:         hclog.NewNullLogger(),
		Registry:       prometheus.NewRegistry(),
		OnFailure:      fail,
		OnHang:         fail,
		IsLeader:       func() bool { return true },
		VerifySnapshot: fsm.VerifySnapshot,
		Free: func(string) (uint64, error) {
			if full.Load() {
				return 10 << 20, nil
			}
			return 1 << 30, nil
		},
	})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, stores.Close()) })
	return stores, full
}

// useStores replaces the in-memory stores of cfg with real ones. It copies what the bootstrap has written: term 1, and
// entry 1 with the initial members.
func useStores(t *testing.T, cfg *raftnet.Config, stores *storage.Stores) {
	var first raft.Log
	require.NoError(t, cfg.Stores.Logs.GetLog(1, &first))
	require.NoError(t, errors.Join(stores.Logs.StoreLog(&first), stores.Stable.SetUint64([]byte("CurrentTerm"), 1)))
	cfg.Stores = raftnet.Stores{Logs: stores.Logs, Stable: stores.Stable, Snapshots: stores.Snapshots}
	cfg.Abstain = stores.Full
}

func fromLeader() raft.RPCHeader {
	return raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte("n1"), Addr: []byte("n1")}
}

func votersOf(ids ...raft.ServerID) []byte {
	var c raft.Configuration
	for _, id := range ids {
		c.Servers = append(c.Servers, raft.Server{ID: id, Address: raft.ServerAddress(id)})
	}
	return raft.EncodeConfiguration(c)
}

// The terms of two successive leaders. Term 1 has only the bootstrap entry.
const firstTerm, secondTerm = 2, 3

// leaderLog is the log of a leader. Element i is the entry at index i. For example,
// newLeaderLog().through(3, firstTerm).through(9, secondTerm) has the bootstrap entry, entries 2 and 3 from the
// first leader, and 4 to 9 from the second.
type leaderLog []*raft.Log

func newLeaderLog() leaderLog { return leaderLog{{}, {Index: 1, Term: 1}} }

// through returns a copy of l with entries of term up to index last.
func (l leaderLog) through(last, term uint64) leaderLog {
	l = slices.Clone(l)
	for i := uint64(len(l)); i <= last; i++ {
		l = append(l, &raft.Log{Index: i, Term: term, Data: fsm.EncodeOpening(fsm.Opening{Wall: time.Now()})})
	}
	return l
}

func (l leaderLog) term() uint64 { return l[len(l)-1].Term }

// appendRequest selects the entries first to last of a leader's log, and has the leader's commit index.
type appendRequest struct{ first, last, commit uint64 }

// replicate sends entries of l, which the follower has to accept.
func (f *follower) replicate(l leaderLog, r appendRequest) {
	f.t.Helper()
	var response raft.AppendEntriesResponse
	require.NoError(f.t, f.leader.AppendEntries("n0", "n0", &raft.AppendEntriesRequest{
		RPCHeader:         fromLeader(),
		Term:              l.term(),
		PrevLogEntry:      r.first - 1,
		PrevLogTerm:       l[r.first-1].Term,
		Entries:           l[r.first : r.last+1],
		LeaderCommitIndex: r.commit,
	}, &response))
	if !response.Success {
		f.t.Fatalf("entries %d to %d were rejected", r.first, r.last)
	}
}

// snapshotOf returns the leader's snapshot at index.
func (f *follower) snapshotOf(l leaderLog, index uint64) (*raft.InstallSnapshotRequest, []byte) {
	state, err := fsm.Open(fsm.Config{Dir: f.t.TempDir()})
	require.NoError(f.t, err)
	defer state.Close()
	state.ApplyBatch(l[2 : index+1])
	snapshot, err := state.Snapshot()
	require.NoError(f.t, err)
	var sink bufferSink
	require.NoError(f.t, snapshot.Persist(&sink))
	return &raft.InstallSnapshotRequest{
		RPCHeader:          fromLeader(),
		SnapshotVersion:    raft.SnapshotVersionMax,
		Term:               l.term(),
		LastLogIndex:       index,
		LastLogTerm:        l[index].Term,
		Configuration:      votersOf("n0", "n1", "n2"),
		ConfigurationIndex: 1,
		Size:               int64(len(sink.data)),
	}, sink.data
}

type bufferSink struct {
	raft.DiscardSnapshotSink
	data []byte
}

func (s *bufferSink) Write(b []byte) (int, error) {
	s.data = append(s.data, b...)
	return len(b), nil
}

func (f *follower) send(request *raft.InstallSnapshotRequest, data io.Reader) error {
	var response raft.InstallSnapshotResponse
	if err := f.leader.InstallSnapshot("n0", "n0", request, &response, data); err != nil || response.Success {
		return err
	}
	return errors.New("the snapshot was rejected")
}

// install sends the leader's snapshot at index, which the follower has to accept.
func (f *follower) install(l leaderLog, index uint64) {
	f.t.Helper()
	request, data := f.snapshotOf(l, index)
	require.NoError(f.t, f.send(request, bytes.NewReader(data)))
}

func (f *follower) wantApplied(index uint64) {
	f.t.Helper()
	synctest.Wait()
	if got := f.fsm.AppliedIndex(); got != index {
		f.t.Errorf("applied index %d, want %d", got, index)
	}
}

func (f *follower) wantSnapshots(n int) {
	f.t.Helper()
	if got, err := f.stores.Snapshots.List(); err != nil || len(got) != n {
		f.t.Errorf("%d snapshots, want %d: %v", len(got), n, err)
	}
}

// The follower has entries 4 to 6 from a deposed leader. The new leader has committed other entries up to 9,
// but has only confirmed the follower's log up to 3.
func TestFollowerCommitsOnlyWhatRequestHasMatched(t *testing.T) {
	withFollower(t, func(_ *testing.T, f *follower) {
		common := newLeaderLog().through(3, firstTerm)
		f.replicate(common.through(6, firstTerm), appendRequest{first: 2, last: 6, commit: 2})
		f.replicate(common.through(9, secondTerm), appendRequest{first: 2, last: 3, commit: 9})
		f.wantApplied(3)
	})
}

// After a snapshot at 5, the follower accepts requests that start right after it, lie within it, or span it.
func TestEntriesAtTheSnapshotBoundaryCanBeRetried(t *testing.T) {
	withFollower(t, func(_ *testing.T, f *follower) {
		log := newLeaderLog().through(9, firstTerm)
		f.install(log, 5)
		f.replicate(log, appendRequest{first: 6, last: 7, commit: 5})
		f.replicate(log, appendRequest{first: 6, last: 8, commit: 5})
		f.replicate(log, appendRequest{first: 2, last: 3, commit: 9})
		f.wantApplied(5)
		f.replicate(log, appendRequest{first: 4, last: 9, commit: 9})
		f.wantApplied(9)
	})
}

// The follower's entries from 4 on are from a deposed leader. The new leader's snapshot at 6 must remove those
// that it covers, and the rest must never be applied.
func TestSnapshotReplacesConflictingLog(t *testing.T) {
	for _, end := range []uint64{5, 6, 8} { // before, at and after the snapshot
		withFollower(t, func(t *testing.T, f *follower) {
			common := newLeaderLog().through(3, firstTerm)
			f.replicate(common.through(end, firstTerm), appendRequest{first: 2, last: end, commit: 3})
			log := common.through(9, secondTerm)
			f.install(log, 6)
			if err := f.stores.Logs.GetLog(4, &raft.Log{}); !errors.Is(err, raft.ErrLogNotFound) {
				t.Errorf("log up to %d: GetLog(uncommitted entry below the snapshot) = %v, want ErrLogNotFound",
					end, err)
			}
			f.replicate(log, appendRequest{first: 7, last: 6, commit: 9}) // no entries, only the commit index
			f.wantApplied(6)
			f.replicate(log, appendRequest{first: 7, last: 9, commit: 9})
			f.wantApplied(9)
		})
	}
}

// Entry 8 removes a member. Snapshots at 3 and 7, which arrive after it, must not bring that member back.
func TestSnapshotArrivingLateKeepsNewerEntries(t *testing.T) {
	withFollower(t, func(t *testing.T, f *follower) {
		log := newLeaderLog().through(9, firstTerm)
		log[8].Type, log[8].Data = raft.LogConfiguration, votersOf("n0", "n1")
		f.replicate(log, appendRequest{first: 2, last: 9, commit: 5})
		f.install(log, 3)
		f.wantApplied(5)
		f.install(log, 7)
		f.wantApplied(7)
		if members := f.Members(); len(members) != 2 {
			t.Errorf("Members() = %v, want the 2 configured after the snapshot", members)
		}
	})
}

// The sender of a snapshot stalls after 10 bytes. The follower must still vote in a later term. That vote deposes the
// sender, so the snapshot is rejected when the rest arrives.
func TestFollowerVotesWhileTransferIsStalled(t *testing.T) {
	withFollower(t, func(t *testing.T, f *follower) {
		request, data := f.snapshotOf(newLeaderLog().through(9, firstTerm), 5)
		reader, writer := io.Pipe()
		sent := make(chan error)
		go func() { sent <- f.send(request, reader) }()
		_, _ = writer.Write(data[:10])
		var vote raft.RequestVoteResponse
		err := f.leader.RequestVote("n0", "n0", &raft.RequestVoteRequest{
			RPCHeader:    fromLeader(),
			Term:         secondTerm,
			LastLogIndex: 9,
			LastLogTerm:  firstTerm,
		}, &vote)
		if err != nil || !vote.Granted {
			t.Errorf("RequestVote() = %v, granted %t; want the vote granted", err, vote.Granted)
		}
		_, _ = writer.Write(data[10:])
		require.NoError(t, writer.Close())
		if <-sent == nil {
			t.Error("the snapshot of a deposed leader was installed")
		}
		f.wantSnapshots(0)
	})
}

func TestSnapshotWithCorruptionIsNotInstalled(t *testing.T) {
	withFollower(t, func(t *testing.T, f *follower) {
		log := newLeaderLog().through(9, firstTerm)
		f.replicate(log, appendRequest{first: 2, last: 3, commit: 2})
		request, data := f.snapshotOf(log, 5)
		data[len(data)/2]++
		if _, corrupt := errors.AsType[*fsm.CorruptSnapshotError](f.send(request, bytes.NewReader(data))); !corrupt {
			t.Error("snapshot was not rejected as corrupt")
		}
		f.wantSnapshots(0)
		f.replicate(log, appendRequest{first: 4, last: 9, commit: 9})
		f.wantApplied(9)
	})
}

func TestStoredSnapshotThatCannotBeRestoredStopsNode(t *testing.T) {
	withFollower(t, func(t *testing.T, f *follower) {
		request, data := f.snapshotOf(newLeaderLog().through(9, firstTerm), 5)
		// With the state machine closed, the snapshot can be stored, but not restored.
		require.NoError(t, f.fsm.Close())
		if f.send(request, bytes.NewReader(data)) == nil || len(f.failures) != 1 {
			t.Error("node did not report the failed restore")
		}
	})
}

// A log of about 20 entries triggers a snapshot. Only 5 of these 50 are committed, so the log is still over that limit
// afterward. The node must not take the same snapshot again at its next check.
func TestUncommittedEntriesDoNotRepeatASnapshot(t *testing.T) {
	withFollower(t, func(_ *testing.T, f *follower) {
		f.replicate(newLeaderLog().through(50, firstTerm), appendRequest{first: 2, last: 50, commit: 5})
		time.Sleep(2 * raftnet.DefaultTuning().SnapshotInterval)
		f.wantSnapshots(1)
	})
}
