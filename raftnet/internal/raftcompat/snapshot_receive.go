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
	// A deposed leader must not interrupt the transfer of the current one.
	if request.Term >= n.CurrentTerm() {
		older := n.download.Swap(data)
		if older != nil {
			older.interrupt(errSuperseded)
		}
	}

	data.start(rpc.Reader)
	transfer := &snapshotTransfer{node: n, request: request}
	err := transfer.install(data)
	data.stop()

	// Discard any unread data, which the transport would parse as the next request. If the connection has
	// failed, the transport notices that itself.
	_, _ = io.Copy(io.Discard, rpc.Reader)
	if err != nil && n.ctx.Err() == nil {
		n.cfg.Logger.Warn("failed to install snapshot from leader", "index", request.LastLogIndex, "error", err)
	}
	rpc.Respond(&raft.InstallSnapshotResponse{Term: n.CurrentTerm(), Success: transfer.caughtUp}, err)
}

// snapshotTransfer handles one InstallSnapshot request. Its steps that call raft run "exclusively", which means that
// raft gets no other requests meanwhile.
type snapshotTransfer struct {
	node    *Node
	request *raft.InstallSnapshotRequest
	// caughtUp is the result: this node has all entries of the snapshot, either from its own log or by restoring it.
	caughtUp bool
}

// install catches up from this node's own log if possible, and otherwise from the snapshot in data.
func (t *snapshotTransfer) install(data io.Reader) error {
	unlock, err := t.node.lockSnapshots()
	if err != nil {
		return err
	}
	defer unlock()

	if err := t.node.filter.exclusively(t.catchUpFromLog); err != nil {
		return err
	}
	if t.caughtUp {
		return nil
	}
	if t.request.Term < t.node.CurrentTerm() { // the sender was deposed
		return nil
	}
	return t.downloadAndRestore(data)
}

func (t *snapshotTransfer) downloadAndRestore(data io.Reader) error {
	n, request := t.node, t.request
	sink, err := n.cfg.Snapshots.Create(request.SnapshotVersion, request.LastLogIndex, request.LastLogTerm,
		raft.DecodeConfiguration(request.Configuration), request.ConfigurationIndex, n.cfg.Transport)
	if err != nil {
		return err
	}

	received := &receivedSnapshot{SnapshotSink: sink}
	defer received.cancelUnlessDurable()

	if _, err := io.CopyN(sink, data, request.Size); err != nil {
		return fmt.Errorf("receive the snapshot: %w", err)
	}
	return n.filter.exclusively(func() error {
		// Try the log again, because it may have grown during the transfer.
		if err := t.catchUpFromLog(); err != nil {
			return err
		}
		if t.caughtUp {
			return nil
		}
		return t.catchUpFromSnapshot(received)
	})
}

// catchUpFromLog commits up to the last entry of the snapshot, and sets t.caughtUp, if this node has that entry.
// The snapshot must then not be installed: raft would move the state back, and forget the configuration entries that
// follow the snapshot in its log (RW19).
func (t *snapshotTransfer) catchUpFromLog() error {
	n, request := t.node, t.request
	// Forge an empty append that follows the snapshot's last entry. raft accepts it only if its log has that entry, and
	// then also commits up to there. rewriteAppend applies the workarounds that every incoming append gets.
	probe := n.rewriteAppend(raft.AppendEntriesRequest{
		RPCHeader:         request.RPCHeader,
		Term:              request.Term,
		PrevLogEntry:      request.LastLogIndex,
		PrevLogTerm:       request.LastLogTerm,
		LeaderCommitIndex: request.LastLogIndex,
	})
	result := n.filter.call(raft.RPC{Command: probe})
	response, ok := result.Response.(*raft.AppendEntriesResponse)
	t.caughtUp = ok && response.Success
	return result.Error
}

// catchUpFromSnapshot passes a completely received snapshot to raft, and sets t.caughtUp if raft restores it.
func (t *snapshotTransfer) catchUpFromSnapshot(received *receivedSnapshot) error {
	n, request := t.node, t.request
	// A request cannot carry a sink. So leave it with the store, which returns it when raft asks for a new one.
	n.snapshots.received.Store(received)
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
	t.caughtUp = ok && response.Success
	return result.Error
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
