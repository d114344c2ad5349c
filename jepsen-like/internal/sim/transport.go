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

// message describes a raft RPC to a messageFilter.
type message struct {
	to         raft.ServerID
	heartbeat  bool
	timeoutNow bool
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

// maxInstallations is the count from which replication is stuck in a loop. The final checks would
// miss that, since the leader's next snapshot ends the loop, and snapshots are frequent here.
const maxInstallations = 10

var errLost = errors.New("message lost")

// lostAfter is how long it takes until a message counts as lost.
const lostAfter = 20 * time.Millisecond

// pass returns errLost, after a delay, if the filter drops m.
func (t *transport) pass(m message) error {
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
	if err := t.pass(message{to: id, heartbeat: heartbeat}); err != nil {
		return err
	}
	t.proc.checkCommitIndex(args)
	if err := t.Transport.AppendEntries(id, target, args, resp); err != nil {
		return err
	}

	if resp.Success {
		t.proc.machine.cluster.checkAcknowledgment(id, args)
		t.mayDepose(id, target, args)
	}
	if resp.Success && len(args.Entries) > 0 {
		followsSnapshot := t.endInstallation(id)
		if followsSnapshot {
			return t.mayLose(loseResponseAfterSnapshot)
		}
	}
	return t.mayLose(loseAppendResponse)
}

// mayDepose implements deposeAfterSend for a follower that has accepted a request.
func (t *transport) mayDepose(id raft.ServerID, target raft.ServerAddress, args *raft.AppendEntriesRequest) {
	m := t.proc.machine
	if !t.proc.deposing.Load() || args.PrevLogEntry+uint64(len(args.Entries)) <= m.synced.lastIndex() {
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
	if err := t.mayLose(loseSnapshotResponse); err != nil {
		return err
	}

	m := t.proc.machine
	m.cluster.evidence.add(snapshotLoop)
	if !resp.Success {
		return nil
	}
	installations := t.countInstallation(id, args)
	if installations == maxInstallations {
		m.cluster.event(m, snapshotLoop,
			fmt.Sprintf("%s installed its snapshot at index %d %d times in a row",
				id, args.LastLogIndex, maxInstallations))
		_ = sleep(t.proc.ctx, recovery) // the run has failed, and the loop is expensive
	}
	return nil
}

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

// endInstallation resets the peer's count, and reports whether it had just installed a snapshot.
func (t *transport) endInstallation(id raft.ServerID) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	_, ok := t.installed[id]
	delete(t.installed, id)
	return ok
}

// mayLose returns an error instead of a response if f fires.
func (t *transport) mayLose(f failpoint) error {
	if _, fires := t.proc.fires(f); fires {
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
	if err := t.pass(message{to: id}); err != nil {
		return err
	}
	if err := t.Transport.RequestVote(id, target, args, resp); err != nil {
		return err
	}
	return t.mayLose(loseVoteResponse)
}

func (t *transport) RequestPreVote(
	id raft.ServerID,
	target raft.ServerAddress,
	args *raft.RequestPreVoteRequest,
	resp *raft.RequestPreVoteResponse,
) error {
	if err := t.pass(message{to: id}); err != nil {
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
	if err := t.pass(message{to: id, timeoutNow: true}); err != nil {
		return err
	}
	if _, fires := t.proc.fires(ignoreTimeoutNow); fires {
		return nil
	}
	return t.Transport.TimeoutNow(id, target, args, resp)
}

// peerConn is a connection to a peer on which a snapshot can stop halfway. The transport cannot do
// that, since raft buffers a small snapshot and sends it in one write.
type peerConn struct {
	*connEnd
	proc *process
}

// snapshotMagic is how a snapshot starts.
const snapshotMagic = "LEASENOD"

func (c peerConn) Write(b []byte) (int, error) {
	if !bytes.HasPrefix(b, []byte(snapshotMagic)) {
		return c.connEnd.Write(b)
	}
	half, err := c.connEnd.Write(b[:len(b)/2])
	if err != nil {
		return half, err
	}
	c.proc.mayPause(pauseTransfer)
	if _, fires := c.proc.fires(stallTransfer); fires {
		time.Sleep(lostAfter) // the first half arrives
		c.out.silence()
	}
	rest, err := c.connEnd.Write(b[half:])
	return half + rest, err
}
