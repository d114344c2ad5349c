package raftcompat

import (
	"errors"
	"io"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/assert"
)

// heldTransport holds back responses until the test releases them.
type heldTransport struct {
	Transport
	arrived chan struct{}
	release chan raft.AppendEntriesResponse
	votes   []error // the results of the next calls of RequestVote
}

func (held *heldTransport) AppendEntries(_ raft.ServerID, _ raft.ServerAddress, _ *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	held.arrived <- struct{}{}
	*resp = <-held.release
	return nil
}

func (held *heldTransport) RequestVote(raft.ServerID, raft.ServerAddress, *raft.RequestVoteRequest, *raft.RequestVoteResponse) error {
	err := held.votes[0]
	held.votes = held.votes[1:]
	return err
}

func neverAbstain() bool { return false }

// A node "abstains" while it must not become the leader, as with a full disk. Its vote requests must not be sent.
func TestNodeWithFullDiskRequestsNoVotes(t *testing.T) {
	requester := voteRequester{Transport: &heldTransport{}, abstain: func() bool { return true }}
	if err := requester.RequestVote("b", "b", nil, nil); !errors.Is(err, errAbstains) {
		t.Errorf("RequestVote() while abstaining = %v, want errAbstains", err)
	}
	if err := requester.RequestPreVote("b", "b", nil, nil); !errors.Is(err, errAbstains) {
		t.Errorf("RequestPreVote() while abstaining = %v, want errAbstains", err)
	}
}

// Before a leader serves a read, it must confirm that it still leads. A ReadBarrier marks the moment of the read. It is
// confirmed when a quorum has responded, in the same term, to requests that were sent after that moment.
//
// Node a leads term 7, so one valid response from b completes its quorum. Even a rejection is valid, because it shows
// that b is still in that term.
func TestAcksConfirmOnlyLaterRequestsInTerm(t *testing.T) {
	voters := []raft.ServerID{"a", "b", "c"}
	held := &heldTransport{arrived: make(chan struct{}), release: make(chan raft.AppendEntriesResponse)}
	tracker := newAckTracker(held)
	// startAppend sends b a request, which stays in flight until respond is called.
	startAppend := func(term uint64) (respond func(raft.AppendEntriesResponse)) {
		done := make(chan struct{})
		go func() {
			defer close(done)
			var resp raft.AppendEntriesResponse
			_ = tracker.AppendEntries("b", "b", &raft.AppendEntriesRequest{Term: term}, &resp)
		}()
		<-held.arrived
		return func(r raft.AppendEntriesResponse) {
			held.release <- r
			<-done
		}
	}

	respond := startAppend(7)
	barrier := ReadBarrier{Term: 7, after: tracker.sent.Load()}
	respond(raft.AppendEntriesResponse{Term: 7, Success: true})
	if tracker.Confirmed(barrier, "a", voters) {
		t.Error("response to an older request confirmed the barrier")
	}

	respond = startAppend(7)
	respond(raft.AppendEntriesResponse{Term: 8})
	if tracker.Confirmed(barrier, "a", voters) {
		t.Error("response from a later term confirmed the barrier")
	}

	respond = startAppend(6)
	respond(raft.AppendEntriesResponse{Term: 6, Success: true})
	if tracker.Confirmed(barrier, "a", voters) {
		t.Error("response from an older term confirmed the barrier")
	}

	respond = startAppend(7)
	respond(raft.AppendEntriesResponse{Term: 7, Success: false})
	if !tracker.Confirmed(barrier, "a", voters) {
		t.Error("response to a later request in the term did not confirm the barrier")
	}

	// Whether b's response suffices depends on who votes.
	assert.False(t, tracker.Confirmed(barrier, "a", []raft.ServerID{"a", "b", "c", "d"}), "two of four are no quorum")
	assert.False(t, tracker.Confirmed(barrier, "x", voters), "a leader that is no voter must not count itself")
	if !tracker.Confirmed(barrier, "a", []raft.ServerID{"a"}) {
		t.Error("a quorum of one is not confirmed immediately")
	}
}

func TestAcksOfOtherTermsDoNotConfirm(t *testing.T) {
	voters := []raft.ServerID{"a", "b", "c"}
	for _, responseTerm := range []uint64{6, 8} {
		tracker := newAckTracker(&heldTransport{})
		tracker.record("b", ack{term: responseTerm, sent: 9})
		if tracker.Confirmed(ReadBarrier{Term: 7, after: 1}, "a", voters) {
			t.Errorf("response in term %d confirms term 7", responseTerm)
		}
	}
}

func TestAcksNeedAQuorumOfAnySize(t *testing.T) {
	all := []raft.ServerID{"a", "b", "c", "d", "e", "f", "g"}
	for size := 1; size <= len(all); size++ {
		tracker := newAckTracker(&heldTransport{})
		for responded, id := range all[:size] {
			tracker.record(id, ack{term: 7, sent: 1})
			confirmed := tracker.Confirmed(ReadBarrier{Term: 7}, "a", all[:size])
			assert.Equal(t, 2*(responded+1) > size, confirmed, "%d of %d voters", responded+1, size)
		}
	}
}

func TestFastPathsAreDisabled(t *testing.T) {
	transport := noFastPaths{&heldTransport{}} // its embedded transport is nil: to reach it would panic
	transport.SetHeartbeatHandler(func(raft.RPC) {})
	if _, err := transport.AppendEntriesPipeline("b", "b"); !errors.Is(err, raft.ErrPipelineReplicationNotSupported) {
		t.Errorf("AppendEntriesPipeline() = %v, want it to be unsupported", err)
	}
}

// EOF means that a pooled connection was dead, so the request is sent again. Other errors are final.
func TestVoteRequestsAreRetriedOverStaleConnections(t *testing.T) {
	held := &heldTransport{votes: []error{io.EOF, io.EOF, nil}}
	if err := (voteRequester{held, neverAbstain}).RequestVote("b", "b", nil, nil); err != nil || len(held.votes) != 0 {
		t.Errorf("RequestVote() = %v with %d attempts unused, want nil and 0", err, len(held.votes))
	}
	rejected := errors.New("refused")
	held = &heldTransport{votes: []error{rejected, nil}}
	if err := (voteRequester{held, neverAbstain}).RequestVote("b", "b", nil, nil); !errors.Is(err, rejected) {
		t.Errorf("RequestVote() = %v, want %v without a retry", err, rejected)
	}
}

// Membership changes rely on Matched to know who has stored an entry.
func TestAcksMatchOnlyEntriesAcceptedInTerm(t *testing.T) {
	held := &heldTransport{arrived: make(chan struct{}, 1), release: make(chan raft.AppendEntriesResponse, 1)}
	tracker := newAckTracker(held)
	for i, step := range []struct {
		term, previous uint64 // of a request with one entry
		success        bool
		want           uint64
	}{
		{term: 7, previous: 4, success: true, want: 5},
		{term: 7, previous: 8, want: 5},
		{term: 8, previous: 8, want: 0}, // the leader of another term may have replaced the entries
		{term: 8, previous: 2, success: true, want: 3},
	} {
		held.release <- raft.AppendEntriesResponse{Term: step.term, Success: step.success}
		request := &raft.AppendEntriesRequest{Term: step.term, PrevLogEntry: step.previous, Entries: []*raft.Log{{}}}
		assert.NoError(t, tracker.AppendEntries("b", "b", request, &raft.AppendEntriesResponse{}))
		<-held.arrived
		assert.Equal(t, step.want, tracker.Matched("b", step.term), "step %d", i)
		assert.Zero(t, tracker.Matched("b", step.term+1), "step %d, in the next term", i)
		assert.Zero(t, tracker.Matched("b", step.term-1), "step %d, in the previous term", i)
	}
}
