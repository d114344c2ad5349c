package raftcompat

import (
	"errors"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"
)

type nopFSM struct{ raft.MockFSM }

func (*nopFSM) ApplyBatch(entries []*raft.Log) []any { return make([]any, len(entries)) }

type libraryTransport interface {
	raft.Transport
	raft.WithPreVote
	raft.WithClose
}

// plainTransport adapts one of raft's transports, which cannot cancel requests.
type plainTransport struct{ libraryTransport }

func (plainTransport) SetTermFunc(func() uint64) {}
func (plainTransport) CancelRequests()           {}

func twoVoters() raft.Configuration {
	return raft.Configuration{Servers: []raft.Server{{ID: "a", Address: "a"}, {ID: "b", Address: "b"}}}
}

// withNode runs a test on a follower in term 1 whose only peer is unreachable.
func withNode(t *testing.T, test func(*testing.T, *Node)) {
	synctest.Test(t, func(t *testing.T) {
		_, transport := raft.NewInmemTransport("a")
		test(t, startGatedNode(t, transport, twoVoters()).Node)
	})
}

// forceElection makes n a candidate in a new term. It cannot win, because its peer is unreachable.
func forceElection(n *Node) {
	const afterTerm = 0
	alwaysAllowed := func() bool { return true }
	n.Campaign(afterTerm, alwaysAllowed)
}

func TestCandidateCampaignsAgain(t *testing.T) {
	withNode(t, func(t *testing.T, n *Node) {
		for attempt := range 3 {
			before := n.CurrentTerm()
			forceElection(n)
			synctest.Wait()
			if n.State() != raft.Candidate || n.CurrentTerm() <= before {
				t.Fatalf("attempt %d: %v in term %d, want a candidate in a new term", attempt, n.State(), n.CurrentTerm())
			}
		}
	})
}

// In raft, only followers notice missing heartbeats. A candidate that has heard from a leader must still stop naming
// that leader once it falls silent.
func TestDefeatedCandidateForgetsASilentLeader(t *testing.T) {
	withNode(t, func(t *testing.T, n *Node) {
		forceElection(n)
		synctest.Wait()

		// Node b wins the same term, sends one heartbeat, and is then partitioned away.
		heartbeat := &raft.AppendEntriesRequest{RPCHeader: localHeader(), Term: n.CurrentTerm()}
		heartbeat.ID = []byte("b")
		heartbeat.Addr = []byte("b")
		n.filter.forward(raft.RPC{Command: heartbeat, RespChan: make(chan raft.RPCResponse, 1)})
		synctest.Wait()
		_, leader := n.LeaderWithID()
		require.EqualValues(t, "b", leader)

		time.Sleep(10 * n.cfg.Raft.ElectionTimeout) // of simulated time
		_, leader = n.LeaderWithID()
		require.Empty(t, leader)
	})
}

func TestRequestsOfAnOldTermAreNotSent(t *testing.T) {
	withNode(t, func(t *testing.T, n *Node) {
		old := n.CurrentTerm()
		for _, later := range []uint64{1, 2, 1 << 32} {
			n.filter.becomeFollower(old + later)
			for _, err := range []error{
				n.filter.AppendEntries("b", "b", &raft.AppendEntriesRequest{Term: old, PrevLogEntry: 1}, &raft.AppendEntriesResponse{}),
				n.filter.InstallSnapshot("b", "b", &raft.InstallSnapshotRequest{Term: old}, &raft.InstallSnapshotResponse{}, nil),
			} {
				require.ErrorIs(t, err, errStaleTerm, "%d terms later", later)
			}
		}
	})
}

// appendTerm3 makes the log of n end with entry 3 of term 3.
func appendTerm3(t *testing.T, n *Node) {
	result := n.filter.call(raft.RPC{Command: &raft.AppendEntriesRequest{
		RPCHeader: localHeader(), Term: 3, PrevLogEntry: 1, PrevLogTerm: 1,
		Entries: []*raft.Log{{Index: 2, Term: 3}, {Index: 3, Term: 3}},
	}})
	require.True(t, result.Response.(*raft.AppendEntriesResponse).Success)
}

func TestUnknownCandidateNeedsANewerLog(t *testing.T) {
	withNode(t, func(t *testing.T, n *Node) {
		appendTerm3(t, n)
		for term := uint64(1); term <= 5; term++ {
			for index := uint64(1); index <= 5; index++ {
				isNewer := term > 3 || (term == 3 && index > 3)
				admitted := string(n.eligibleID([]byte("unknown"), term, index)) != "unknown"
				require.Equal(t, isNewer, admitted, "entry %d of term %d", index, term)
			}
		}
	})
}

// The entries after a request may be left from an older leader.
func TestAppendCommitsNothingBeyondItself(t *testing.T) {
	withNode(t, func(t *testing.T, n *Node) {
		for _, length := range []uint64{0, 1, 2, 64} {
			for _, commit := range []uint64{1, length + 1, length + 2, 1 << 32} {
				request := &raft.AppendEntriesRequest{Term: 1, PrevLogEntry: 1, PrevLogTerm: 1, LeaderCommitIndex: commit}
				request.Entries = make([]*raft.Log, length)
				rewritten := n.rewriteRequest(request).(*raft.AppendEntriesRequest)
				require.Equal(t, min(commit, 1+length), rewritten.LeaderCommitIndex, "%d entries, commit %d", length, commit)
			}
		}
	})
}

// startTransfer sends n a snapshot with the content data, and returns when the transfer has ended or is blocked.
// The channel is empty until n has responded.
func startTransfer(n *Node, term uint64, data io.Reader) <-chan raft.RPCResponse {
	response := make(chan raft.RPCResponse, 1)
	n.filter.forward(raft.RPC{Reader: data, RespChan: response, Command: &raft.InstallSnapshotRequest{
		RPCHeader: localHeader(), SnapshotVersion: raft.SnapshotVersionMax, Term: term, LastLogIndex: 9, LastLogTerm: 1,
		Configuration: raft.EncodeConfiguration(twoVoters()), Size: 1,
	}})
	synctest.Wait()
	return response
}

// A transfer of term 3 stalls. A deposed leader must not interrupt it.
func TestTransferSupersedesAStalledOne(t *testing.T) {
	for term := uint64(1); term <= 5; term++ {
		withNode(t, func(t *testing.T, n *Node) {
			data, sender := io.Pipe()
			stalled := startTransfer(n, 3, data)
			response := startTransfer(n, term, io.MultiReader())
			if term >= 3 && len(response) == 0 {
				t.Errorf("a transfer of term %d waits for the first", term)
			}
			_ = sender.Close()
			require.Equal(t, term >= 3, errors.Is((<-stalled).Error, errSuperseded), "superseded by term %d", term)
			require.Equal(t, term >= 3, errors.Is((<-response).Error, io.EOF), "the data of term %d was read", term)
		})
	}
}

func TestTakingASnapshotWaitsForATransfer(t *testing.T) {
	withNode(t, func(t *testing.T, n *Node) {
		data, sender := io.Pipe()
		startTransfer(n, 1, data)
		done := make(chan error, 1)
		go func() { done <- n.TakeSnapshot(func() error { return nil }) }()
		synctest.Wait()
		if len(done) > 0 {
			t.Error("TakeSnapshot ran during the transfer")
		}
		_ = sender.Close()
		<-done
	})
}

type twoSnapshots struct{ raft.SnapshotStore }

func (twoSnapshots) List() ([]*raft.SnapshotMeta, error) {
	return []*raft.SnapshotMeta{{Index: 9}, {Index: 5}}, nil
}

func TestSnapshotStoreListsOnlyNewest(t *testing.T) {
	listed, err := (&snapshotStore{SnapshotStore: twoSnapshots{}}).List()
	if err != nil || len(listed) != 1 || listed[0].Index != 9 {
		t.Errorf("List() = %v, %v; want only the snapshot at index 9", listed, err)
	}
}
