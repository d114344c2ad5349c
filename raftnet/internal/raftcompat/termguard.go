package raftcompat

import (
	"errors"
	"io"

	"github.com/hashicorp/raft"
)

var errStaleTerm = errors.New("sender is no longer the leader")

// termGuard wraps raft's transport, and ends replication when the term ends or this node stops.
//
// A request of an old term must not be sent: raft may have built it from the log while the new leader's entries were
// overwriting that log (RW11 in docs/internals/raft-workarounds.md).
type termGuard struct {
	Transport
	node *Node
}

// AppendEntries implements raft.Transport.
func (g termGuard) AppendEntries(
	id raft.ServerID, target raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) error {
	if isHeartbeat(args) {
		return g.Transport.AppendEntries(id, target, args, resp)
	}
	if g.node.termEnded(args.Term) {
		return errStaleTerm
	}
	if g.node.ctx.Err() != nil {
		// This node is stopping. Pending calls to raft, such as Apply, get their result if the leader steps down, but
		// may hang if it shuts down (RW12). So pretend that the peer is in a later term. raft then steps down, without
		// a write or a term change.
		*resp = raft.AppendEntriesResponse{Term: args.Term + 1}
		return nil
	}
	return g.Transport.AppendEntries(id, target, args, resp)
}

// InstallSnapshot implements raft.Transport.
func (g termGuard) InstallSnapshot(
	id raft.ServerID,
	target raft.ServerAddress,
	args *raft.InstallSnapshotRequest,
	resp *raft.InstallSnapshotResponse,
	data io.Reader,
) error {
	if g.node.termEnded(args.Term) {
		return errStaleTerm
	}
	return g.Transport.InstallSnapshot(id, target, args, resp, data)
}

// termEnded reports whether a later term has begun.
func (n *Node) termEnded(term uint64) bool {
	<-n.started // raft's goroutines can get here before New has stored the raft instance
	return n.CurrentTerm() != term
}
