package sim

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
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
	proc   *process
	filter messageFilter

	mu sync.Mutex
	// installed has the snapshot that each peer installed last, until the peer accepts entries.
	installed map[raft.ServerID]installation
}

// installation counts how often in a row a peer has confirmed one snapshot to the leader of one term.
type installation struct {
	term, index uint64
	count       int
}

// maxInstallations is how often in a row a peer must install one snapshot for replication to count as stuck
// in a loop. The final checks would miss such a loop, because the leader's next snapshot ends it, and the
// simulation takes snapshots often.
const maxInstallations = 10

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

	if resp.Success {
		t.proc.machine.cluster.checkAcknowledgment(id, args)
		t.maybeDepose(id, target, args)
	}

	// The follower has processed the request, but a failpoint may still lose its response. Few requests directly follow
	// a snapshot, so the general failpoint would hardly ever hit one. They have their own, which fires more often.
	acceptedEntries := resp.Success && len(args.Entries) > 0
	if acceptedEntries {
		followsSnapshot := t.clearInstallations(id)
		if followsSnapshot {
			return t.maybeLoseResponse(loseResponseAfterSnapshot)
		}
	}
	return t.maybeLoseResponse(loseAppendResponse)
}

// maybeDepose tries to replace this leader while it is still writing entries that a follower already has.
//
// A leader sends entries while it writes them, so a follower can get ahead of the leader's disk. To test an election
// at that moment, the failpoint deposeAfterSend sets t.proc.deposing during a write. This function is called whenever a
// follower has accepted a request. If the flag is set, it tells the first voter that is ahead to start an election.
func (t *transport) maybeDepose(id raft.ServerID, target raft.ServerAddress, args *raft.AppendEntriesRequest) {
	m := t.proc.machine
	followerIndex := args.PrevLogEntry + uint64(len(args.Entries))
	if !t.proc.deposing.Load() || followerIndex <= m.synced.lastIndex() {
		return
	}
	if !slices.Contains(m.knownVoters(), peer.NodeName(string(id))) {
		return
	}
	first := t.proc.deposing.Swap(false) // only one follower campaigns
	if first {
		request := &raft.TimeoutNowRequest{RPCHeader: args.RPCHeader}
		_ = t.Transport.TimeoutNow(id, target, request, &raft.TimeoutNowResponse{}) // it may be lost
	}
}

// InstallSnapshot sends a snapshot, and records a violation if the peer has installed it too often.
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

	m := t.proc.machine
	m.cluster.checks.count(eventSnapshotLoop) // counts that the check was made, not a violation
	if !resp.Success {
		return nil
	}
	installations := t.countInstallation(id, args)
	if installations == maxInstallations {
		m.cluster.recordEvent(m, eventSnapshotLoop,
			fmt.Sprintf("%s installed its snapshot at index %d %d times in a row",
				id, args.LastLogIndex, maxInstallations))
		_ = sleep(t.proc.ctx, recoveryTimeout) // the run has failed anyway, so slow the loop down to save CPU time
	}
	return nil
}

// countInstallation records that a peer has installed a snapshot, and returns how often in a row it has.
func (t *transport) countInstallation(id raft.ServerID, args *raft.InstallSnapshotRequest) int {
	t.mu.Lock()
	defer t.mu.Unlock()
	last := t.installed[id]
	if last.term != args.Term || last.index != args.LastLogIndex {
		last = installation{term: args.Term, index: args.LastLogIndex}
	}
	last.count++
	t.installed[id] = last
	return last.count
}

// clearInstallations resets the peer's count, because it has accepted entries. It reports whether those are its first
// since a snapshot.
func (t *transport) clearInstallations(id raft.ServerID) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	_, ok := t.installed[id]
	delete(t.installed, id)
	return ok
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

// peerConn is a connection to a peer on which a snapshot can stop halfway. Pausing the reader in
// InstallSnapshot would not achieve that, because raft buffers a small snapshot and sends it in one write.
type peerConn struct {
	*connEnd
	proc *process
}

// snapshotMagic is how a snapshot starts.
const snapshotMagic = "LEASENOD"

// Write sends the start of a snapshot in two halves, with failpoints between them. Other data passes
// unchanged.
func (c peerConn) Write(b []byte) (int, error) {
	if !bytes.HasPrefix(b, []byte(snapshotMagic)) {
		return c.connEnd.Write(b)
	}
	half, err := c.connEnd.Write(b[:len(b)/2])
	if err != nil {
		return half, err
	}
	c.proc.maybePause(pauseTransfer)
	if _, fires := c.proc.tryFailpoint(stallTransfer); fires {
		time.Sleep(lostAfter) // the first half arrives
		c.out.silence()       // the rest is dropped, without an error
	}
	rest, err := c.connEnd.Write(b[half:])
	return half + rest, err
}
