package raftcompat

import (
	"errors"
	"io"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// maxReplicationFailures is the number of consecutive failures from which the [backoffLimiter] waits for a peer.
//
// A peer that has restarted leaves dead connections in the pool, and each fails one request. It can take staleAttempts
// (4) requests to reach a new connection, so those are not delayed. raft's own backoff is at most 80 ms until then.
const maxReplicationFailures = staleAttempts + 1

// backoffLimiter wraps raft's transport, and resumes replication as soon as a peer can accept entries again.
//
// raft doubles its backoff after each replication failure, up to 10 s, and nothing cuts it short (RW09 in
// docs/internals/raft-workarounds.md). Suppose that one follower returns from an outage, and the other then stops. The
// leader could not commit for up to 10 s, which is longer than many leases last.
//
// So after a few failures, the limiter does not return the error to raft until the peer is back. raft thus
// counts few failures, and its backoff stays short.
type backoffLimiter struct {
	Transport
	node *Node

	mu       sync.Mutex
	failures map[raft.ServerID]int // consecutive
}

func newBackoffLimiter(n *Node) *backoffLimiter {
	return &backoffLimiter{Transport: n.cfg.Transport, node: n, failures: map[raft.ServerID]int{}}
}

// AppendEntries implements raft.Transport.
//
// A peer that rejects a request without a log mismatch has a full disk. raft would take that for a mismatch, try ever
// older entries, and finally send a snapshot (RW10). So the rejection is hidden from raft, and the request is retried
// here.
func (l *backoffLimiter) AppendEntries(
	id raft.ServerID, target raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) error {
	if isHeartbeat(args) {
		return l.Transport.AppendEntries(id, target, args, resp)
	}

	for {
		if err := l.Transport.AppendEntries(id, target, args, resp); err != nil {
			l.delayFailure(id, args.Term)
			return err
		}
		// raft handles these responses well: success, a log mismatch (NoRetryBackoff), and a later term. Any
		// other rejection means that the peer could not store the entries.
		if resp.Success || resp.NoRetryBackoff || resp.Term > args.Term {
			l.clearFailures(id)
			return nil
		}

		failures := l.countFailure(id)
		if failures >= maxReplicationFailures {
			l.awaitSpace()
		}
		if !l.replicatesTo(id, args.Term) {
			return errNotStored
		}
	}
}

var errNotStored = errors.New("member cannot store the entries")

func isHeartbeat(args *raft.AppendEntriesRequest) bool {
	return args.PrevLogEntry == 0 && len(args.Entries) == 0
}

// InstallSnapshot implements raft.Transport. raft keeps the snapshot's file open until it returns.
func (l *backoffLimiter) InstallSnapshot(
	id raft.ServerID,
	target raft.ServerAddress,
	args *raft.InstallSnapshotRequest,
	resp *raft.InstallSnapshotResponse,
	data io.Reader,
) error {
	err := l.Transport.InstallSnapshot(id, target, args, resp, data)
	if err != nil {
		l.delayFailure(id, args.Term)
	}
	return err
}

// delayFailure counts a failed request. After too many, it waits until the peer is back.
func (l *backoffLimiter) delayFailure(id raft.ServerID, term uint64) {
	failures := l.countFailure(id)
	if failures >= maxReplicationFailures {
		l.awaitPeer(id, term)
	}
}

// countFailure counts a failure, and returns the number of consecutive failures of that peer.
func (l *backoffLimiter) countFailure(id raft.ServerID) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.failures[id]++
	return l.failures[id]
}

func (l *backoffLimiter) clearFailures(id raft.ServerID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.failures, id)
}

const (
	// fullDiskRetry is how often entries are offered to a peer that cannot store them.
	fullDiskRetry = 500 * time.Millisecond
	peerPoll      = 50 * time.Millisecond
)

func (l *backoffLimiter) awaitSpace() {
	select {
	case <-time.After(fullDiskRetry):
	case <-l.node.ctx.Done():
	}
}

// awaitPeer returns when a peer has responded to a ping again, when this node no longer
// replicates to it in the term, or when this node stops.
func (l *backoffLimiter) awaitPeer(id raft.ServerID, term uint64) {
	failedAt := time.Now()
	ticker := time.NewTicker(peerPoll)
	defer ticker.Stop()
	for !l.node.cfg.Recovered(id, failedAt) && l.replicatesTo(id, term) {
		select {
		case <-l.node.ctx.Done():
			return
		case <-ticker.C:
		}
	}
}

// replicatesTo reports whether this node is the leader of the term, and id is a member.
func (l *backoffLimiter) replicatesTo(id raft.ServerID, term uint64) bool {
	n := l.node
	leads := n.ctx.Err() == nil && !n.termEnded(term) && n.State() == raft.Leader
	return leads && slices.ContainsFunc(n.servers(), func(s raft.Server) bool { return s.ID == id })
}
