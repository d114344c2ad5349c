package raftcompat

import (
	"errors"
	"fmt"
	"io"

	"github.com/hashicorp/raft"
)

// This file receives a snapshot from the leader. raft would read it on its main loop, and neither vote nor
// campaign while the sender is slow or frozen (RW18). So the [rpcFilter] diverts the request here:
//
//  1. If this node already has the snapshot's entries, there is nothing to install.
//  2. Otherwise the data is written to a sink of the snapshot store, while raft continues to run.
//  3. Only then does raft get the request. It expects to create a sink and copy the data itself. So it is given
//     the full sink, which now ignores writes, and placeholder bytes to copy.
//  4. raft closes the sink, which makes the snapshot durable, and restores the state machine from it.

var errSuperseded = errors.New("a newer transfer has begun")

// receiveSnapshot handles an InstallSnapshot request on a goroutine of its own. A newer transfer interrupts an
// older one, so that a frozen sender cannot block a retry, or the snapshot of the next leader.
func (n *Node) receiveSnapshot(rpc raft.RPC, request *raft.InstallSnapshotRequest) {
	data := newInterruptibleReader()
	if request.Term >= n.CurrentTerm() {
		older := n.download.Swap(data)
		if older != nil {
			older.interrupt(errSuperseded)
		}
	}

	data.start(rpc.Reader)
	success, err := n.installSnapshot(request, data)
	data.stop()

	// Discard any unread data, which the transport would parse as the next request. If the connection has
	// failed, the transport notices that itself.
	_, _ = io.Copy(io.Discard, rpc.Reader)
	if err != nil && n.ctx.Err() == nil {
		n.cfg.Logger.Warn("failed to install snapshot from leader", "index", request.LastLogIndex, "error", err)
	}
	rpc.Respond(&raft.InstallSnapshotResponse{Term: n.CurrentTerm(), Success: success}, err)
}

// installSnapshot stores the snapshot in data and makes raft restore it, unless this node has its entries
// already. It reports whether this node has all entries of the snapshot afterwards.
func (n *Node) installSnapshot(request *raft.InstallSnapshotRequest, data io.Reader) (bool, error) {
	unlock, err := n.lockSnapshots()
	if err != nil {
		return false, err
	}
	defer unlock()

	hasEntries, err := n.exclusively(func() (bool, error) { return n.fastForward(request) })
	if hasEntries || err != nil {
		return hasEntries, err
	}
	if request.Term < n.CurrentTerm() { // the sender was deposed
		return false, nil
	}
	return n.downloadAndRestore(request, data)
}

func (n *Node) downloadAndRestore(request *raft.InstallSnapshotRequest, data io.Reader) (hasEntries bool, err error) {
	sink, err := n.cfg.Snapshots.Create(request.SnapshotVersion, request.LastLogIndex, request.LastLogTerm,
		raft.DecodeConfiguration(request.Configuration), request.ConfigurationIndex, n.cfg.Transport)
	if err != nil {
		return false, err
	}

	received := &receivedSnapshot{SnapshotSink: sink}
	defer received.cancelUnlessDurable()

	if _, err := io.CopyN(sink, data, request.Size); err != nil {
		return false, fmt.Errorf("receive the snapshot: %w", err)
	}
	return n.exclusively(func() (bool, error) {
		// Check again, because the log may have grown during the transfer.
		caughtUp, err := n.fastForward(request)
		if caughtUp || err != nil {
			return caughtUp, err
		}
		return n.restoreSnapshot(request, received)
	})
}

// exclusively runs step while raft gets no other requests, and returns its results.
func (n *Node) exclusively(step func() (bool, error)) (result bool, err error) {
	err = n.filter.exclusively(func() (stepErr error) {
		result, stepErr = step()
		return stepErr
	})
	return result, err
}

// fastForward reports whether this node already has the last entry of the snapshot, and commits up to
// it if so. Such a snapshot must not be installed: raft would move the state back, and forget the
// configuration entries that follow the snapshot in its log (RW19).
func (n *Node) fastForward(request *raft.InstallSnapshotRequest) (bool, error) {
	// raft accepts an empty append after that entry only if it has the entry.
	probe := n.rewriteAppend(raft.AppendEntriesRequest{
		RPCHeader:         request.RPCHeader,
		Term:              request.Term,
		PrevLogEntry:      request.LastLogIndex,
		PrevLogTerm:       request.LastLogTerm,
		LeaderCommitIndex: request.LastLogIndex,
	})
	result := n.filter.call(raft.RPC{Command: probe})
	response, ok := result.Response.(*raft.AppendEntriesResponse)
	return ok && response.Success, result.Error
}

// restoreSnapshot passes a completely received snapshot to raft.
func (n *Node) restoreSnapshot(request *raft.InstallSnapshotRequest, received *receivedSnapshot) (bool, error) {
	n.snapshots.received.Store(received) // raft gets this when it asks the store for a new sink
	defer n.snapshots.received.Store(nil)
	result := n.filter.call(raft.RPC{Command: request, Reader: io.LimitReader(placeholder{}, request.Size)})
	if result.Error != nil && received.durable {
		// The snapshot is stored, and the log before it may be deleted, but raft has failed to restore it, and
		// would continue from its old state (RW22). Only a restart repairs that, so raft gets no further
		// requests.
		n.filter.stopForwarding()
		if n.ctx.Err() == nil {
			n.cfg.OnFailure(result.Error)
		}
	}
	response, ok := result.Response.(*raft.InstallSnapshotResponse)
	return ok && response.Success, result.Error
}

// receivedSnapshot is a sink whose content is already written. raft copies only a [placeholder]
// into it.
type receivedSnapshot struct {
	raft.SnapshotSink
	durable bool
}

func (*receivedSnapshot) Write(b []byte) (int, error) { return len(b), nil }

func (s *receivedSnapshot) Close() error {
	err := s.SnapshotSink.Close()
	s.durable = err == nil
	return err
}

func (s *receivedSnapshot) cancelUnlessDurable() {
	if !s.durable {
		_ = s.Cancel() // the store deletes what is left at the next start
	}
}

// placeholder is an endless source of arbitrary bytes.
type placeholder struct{}

func (placeholder) Read(b []byte) (int, error) { return len(b), nil }
