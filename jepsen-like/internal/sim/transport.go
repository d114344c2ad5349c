package sim

import (
	"errors"
	"io"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/internal/consensus/peer"
	"github.com/leasenode/leasenode/raftnet"
)

// This file intercepts the raft requests that a node sends, for three purposes:
//
//   - A scenario test can drop requests with a messageFilter.
//   - Failpoints (failpoints.go) lose responses, provoke elections, and interrupt snapshots.
//   - Checks verify that nodes announce and acknowledge only what they have synced (durability.go), and that
//     a leader does not send the same snapshot forever.
//
// A failpoint is a named place at which the simulation sometimes injects a fault. It then "fires".

// message describes a raft RPC to a messageFilter.
type message struct {
	to         raft.ServerID
	heartbeat  bool
	timeoutNow bool // tells a follower to start an election, to transfer leadership
}

// messageFilter decides which of raft's messages get through. It is called by many goroutines.
type messageFilter func(message) bool

// transport wraps the real transport and drops some messages.
type transport struct {
	raftnet.Transport
	proc          *process
	filter        messageFilter
	installations *installations
}

var errLost = errors.New("message lost")

// lostAfter is how long it takes until a message counts as lost.
const lostAfter = 20 * time.Millisecond

// applyFilter returns errLost, after a delay, if the filter drops m.
func (t *transport) applyFilter(m message) error {
	if t.filter == nil || t.filter(m) {
		return nil
	}
	time.Sleep(lostAfter)
	return errLost
}

func (t *transport) AppendEntries(
	id raft.ServerID,
	target raft.ServerAddress,
	args *raft.AppendEntriesRequest,
	resp *raft.AppendEntriesResponse,
) error {
	heartbeat := len(args.Entries) == 0 && args.PrevLogEntry == 0 && args.PrevLogTerm == 0
	if err := t.applyFilter(message{to: id, heartbeat: heartbeat}); err != nil {
		return err
	}
	t.proc.checkCommitIndex(args)
	if err := t.Transport.AppendEntries(id, target, args, resp); err != nil {
		return err
	}

	if !resp.Success {
		return t.maybeLoseResponse(loseAppendResponse)
	}
	return t.afterAcknowledgment(id, target, args)
}

// afterAcknowledgment runs the checks and failpoints for a request that a follower has accepted.
func (t *transport) afterAcknowledgment(
	id raft.ServerID,
	target raft.ServerAddress,
	args *raft.AppendEntriesRequest,
) error {
	t.proc.machine.cluster.checkAcknowledgment(id, args)
	t.maybeDepose(id, target, args)
	if len(args.Entries) == 0 {
		return t.maybeLoseResponse(loseAppendResponse)
	}

	// t.installations remembers a follower's latest snapshot until the follower accepts entries, as it has now.
	followsSnapshot := t.installations.clear(id)
	if followsSnapshot { // such requests are rare, so they have a failpoint that fires more often
		return t.maybeLoseResponse(loseResponseAfterSnapshot)
	}
	return t.maybeLoseResponse(loseAppendResponse)
}

// maybeDepose tries to replace this leader while it is still writing entries that a follower already has.
//
// A leader sends entries while it writes them, so a follower can get ahead of the leader's disk. If a failpoint has
// armed a [deposal], the first voter that is ahead is told to start an election.
func (t *transport) maybeDepose(id raft.ServerID, target raft.ServerAddress, args *raft.AppendEntriesRequest) {
	m := t.proc.machine
	followerIndex := args.PrevLogEntry + uint64(len(args.Entries))
	if !t.proc.deposal.isArmed() || followerIndex <= m.synced.lastIndex() {
		return
	}
	if !slices.Contains(m.knownVoters(), peer.NodeName(string(id))) {
		return
	}
	first := t.proc.deposal.claim() // only one follower campaigns
	if first {
		request := &raft.TimeoutNowRequest{RPCHeader: args.RPCHeader}
		_ = t.Transport.TimeoutNow(id, target, request, &raft.TimeoutNowResponse{}) // it may be lost
	}
}

func (t *transport) InstallSnapshot(
	id raft.ServerID,
	target raft.ServerAddress,
	args *raft.InstallSnapshotRequest,
	resp *raft.InstallSnapshotResponse,
	data io.Reader,
) error {
	if err := t.Transport.InstallSnapshot(id, target, args, resp, data); err != nil {
		return err
	}
	if err := t.maybeLoseResponse(loseSnapshotResponse); err != nil {
		return err
	}
	t.checkSnapshotLoop(id, args, resp)
	return nil
}

// maybeLoseResponse returns an error instead of a response if f fires.
func (t *transport) maybeLoseResponse(f failpoint) error {
	if _, fires := t.proc.tryFailpoint(f); fires {
		return errLost
	}
	return nil
}

func (t *transport) RequestVote(
	id raft.ServerID,
	target raft.ServerAddress,
	args *raft.RequestVoteRequest,
	resp *raft.RequestVoteResponse,
) error {
	if err := t.applyFilter(message{to: id}); err != nil {
		return err
	}
	if err := t.Transport.RequestVote(id, target, args, resp); err != nil {
		return err
	}
	return t.maybeLoseResponse(loseVoteResponse)
}

func (t *transport) RequestPreVote(
	id raft.ServerID,
	target raft.ServerAddress,
	args *raft.RequestPreVoteRequest,
	resp *raft.RequestPreVoteResponse,
) error {
	if err := t.applyFilter(message{to: id}); err != nil {
		return err
	}
	return t.Transport.RequestPreVote(id, target, args, resp)
}

func (t *transport) TimeoutNow(
	id raft.ServerID,
	target raft.ServerAddress,
	args *raft.TimeoutNowRequest,
	resp *raft.TimeoutNowResponse,
) error {
	if err := t.applyFilter(message{to: id, timeoutNow: true}); err != nil {
		return err
	}
	if _, fires := t.proc.tryFailpoint(ignoreTimeoutNow); fires {
		return nil
	}
	return t.Transport.TimeoutNow(id, target, args, resp)
}
