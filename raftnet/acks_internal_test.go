package raftnet

import (
	"errors"
	"io"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/lease"
)

// heldTransport holds back responses until the test releases them.
type heldTransport struct {
	Transport
	arrived chan struct{}
	release chan raft.AppendEntriesResponse
	votes   []error
}

func (g *heldTransport) AppendEntries(_ raft.ServerID, _ raft.ServerAddress, _ *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	g.arrived <- struct{}{}
	*resp = <-g.release
	return nil
}

func (g *heldTransport) RequestVote(raft.ServerID, raft.ServerAddress, *raft.RequestVoteRequest, *raft.RequestVoteResponse) error {
	err := g.votes[0]
	g.votes = g.votes[1:]
	return err
}

func stands() bool { return false }

func TestAFullNodeDoesNotStandForElection(t *testing.T) {
	tracker := newAckTracker(&heldTransport{}, func() bool { return true }, DefaultLimits().AppendBytes)
	if err := tracker.RequestVote("b", "b", nil, nil); !errors.Is(err, errAbstains) {
		t.Errorf("it asks for a vote: %v", err)
	}
	if err := tracker.RequestPreVote("b", "b", nil, nil); !errors.Is(err, errAbstains) {
		t.Errorf("it asks whether it would get a vote: %v", err)
	}
}

func TestOnlyAnswersInTheTermToLaterRequestsConfirm(t *testing.T) {
	voters := []raft.ServerID{"a", "b", "c"}
	g := &heldTransport{arrived: make(chan struct{}), release: make(chan raft.AppendEntriesResponse)}
	tracker := newAckTracker(g, stands, DefaultLimits().AppendBytes)
	ask := func(term uint64) (result func(raft.AppendEntriesResponse)) {
		done := make(chan struct{})
		go func() {
			defer close(done)
			var resp raft.AppendEntriesResponse
			_ = tracker.AppendEntries("b", "b", &raft.AppendEntriesRequest{Term: term}, &resp)
		}()
		<-g.arrived
		return func(r raft.AppendEntriesResponse) { g.release <- r; <-done }
	}
	early := ask(7)
	barrier := readBarrier{term: 7, after: tracker.sent.Load()}
	early(raft.AppendEntriesResponse{Term: 7, Success: true})
	if tracker.confirmed(barrier, "a", voters) {
		t.Error("an answer to a request sent before counts")
	}
	ask(7)(raft.AppendEntriesResponse{Term: 8})
	if tracker.confirmed(barrier, "a", voters) {
		t.Error("an answer of a later term counts")
	}
	ask(6)(raft.AppendEntriesResponse{Term: 6, Success: true})
	if tracker.confirmed(barrier, "a", voters) {
		t.Error("an answer in an earlier term counts")
	}
	ask(7)(raft.AppendEntriesResponse{Term: 7, Success: false})
	if !tracker.confirmed(barrier, "a", voters) {
		t.Error("an answer in the term to a later request does not count")
	}
	if tracker.confirmed(barrier, "a", []raft.ServerID{"a", "b", "c", "d"}) || tracker.confirmed(barrier, "x", voters) {
		t.Error("half of the voters count as a majority")
	}
	if !tracker.confirmed(barrier, "a", []raft.ServerID{"a"}) {
		t.Error("a quorum of one is not confirmed at once")
	}
}

func TestAcksOfOtherTermsDoNotConfirm(t *testing.T) {
	voters := []raft.ServerID{"a", "b", "c"}
	for _, answered := range []uint64{6, 8} {
		tracker := newAckTracker(&heldTransport{}, stands, DefaultLimits().AppendBytes)
		tracker.record("b", ack{term: answered, sent: 9})
		if tracker.confirmed(readBarrier{term: 7, after: 1}, "a", voters) {
			t.Errorf("an answer in term %d confirms term 7", answered)
		}
	}
}

func TestAckTrackerHasNeitherPipelineNorHeartbeatHandler(t *testing.T) {
	tracker := newAckTracker(&heldTransport{}, stands, DefaultLimits().AppendBytes) // its embedded transport is nil: to reach it would panic
	tracker.SetHeartbeatHandler(func(raft.RPC) {})
	if _, err := tracker.AppendEntriesPipeline("b", "b"); !errors.Is(err, raft.ErrPipelineReplicationNotSupported) {
		t.Errorf("a pipeline: %v", err)
	}
}

func TestVoteRequestsAreRetriedOverStaleConnections(t *testing.T) {
	g := &heldTransport{votes: []error{io.EOF, io.EOF, nil}}
	if err := newAckTracker(g, stands, DefaultLimits().AppendBytes).RequestVote("b", "b", nil, nil); err != nil || len(g.votes) != 0 {
		t.Errorf("%v, %d left", err, len(g.votes))
	}
	rejected := errors.New("refused")
	g = &heldTransport{votes: []error{rejected, nil}}
	if err := newAckTracker(g, stands, DefaultLimits().AppendBytes).RequestVote("b", "b", nil, nil); !errors.Is(err, rejected) {
		t.Errorf("another error: %v", err)
	}
}

type fakeFuture struct {
	raft.ApplyFuture
	index uint64
}

func (f fakeFuture) Index() uint64 { return f.index }

func TestOnlyErrorsWithoutAnIndexAreCertain(t *testing.T) {
	for _, c := range []struct {
		err   error
		index uint64
		want  error
	}{
		{raft.ErrNotLeader, 0, lease.ErrUnavailable},
		{raft.ErrLeadershipTransferInProgress, 0, lease.ErrUnavailable},
		{raft.ErrEnqueueTimeout, 0, lease.ErrUnavailable},
		{raft.ErrNotLeader, 9, lease.ErrOutcomeUnknown},
		{raft.ErrLeadershipLost, 0, lease.ErrOutcomeUnknown},
		{raft.ErrLeadershipLost, 9, lease.ErrOutcomeUnknown},
		{raft.ErrRaftShutdown, 0, lease.ErrOutcomeUnknown},
		{raft.ErrRaftShutdown, 9, lease.ErrOutcomeUnknown},
		{io.ErrShortWrite, 9, lease.ErrOutcomeUnknown},
		{errNoResponse, 0, lease.ErrOutcomeUnknown},
	} {
		if err := classifyError(c.err, fakeFuture{index: c.index}); !errors.Is(err, c.want) || !errors.Is(err, c.err) {
			t.Errorf("%v with index %d: %v", c.err, c.index, err)
		}
	}
}

func TestAChangeOfMembersThatWasAppendedIsUnknown(t *testing.T) {
	for failure, want := range map[error]lease.Code{
		raft.ErrNotLeader:      lease.CodeUnavailable,
		raft.ErrEnqueueTimeout: lease.CodeUnavailable,
		raft.ErrLeadershipLost: lease.CodeOutcomeUnknown,
		raft.ErrRaftShutdown:   lease.CodeOutcomeUnknown,
		errNoResponse:          lease.CodeOutcomeUnknown,
	} {
		if err := classifyChangeError(failure); lease.CodeOf(err) != want {
			t.Errorf("%v: %v", failure, err)
		}
	}
}
