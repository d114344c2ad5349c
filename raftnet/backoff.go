package raftnet

import (
	"errors"
	"io"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// maxReplicationFailures is how many failures in a row raft may count for a peer. It then pauses
// for 80 ms. Earlier failures are not delayed: a connection that was reset, or is stale, is best
// tried again at once.
const maxReplicationFailures = staleTries + 1

// backoffLimiter wraps raft's transport, so that a peer gets entries as soon as it can take them.
//
// raft doubles its pause after each failure to replicate, up to 10 s, and nothing ends the pause
// early. Heartbeats go on meanwhile. So a leader whose majority depends on a peer that has just
// come back would keep leading and commit nothing, for as long as many leases last. The limiter
// keeps raft's count of failures low, and does the waiting itself.
type backoffLimiter struct {
	Transport
	node *Node

	mu       sync.Mutex
	failures map[raft.ServerID]int // in a row
}

func newBackoffLimiter(n *Node) *backoffLimiter {
	return &backoffLimiter{Transport: n.cfg.Transport, node: n, failures: map[raft.ServerID]int{}}
}

// AppendEntries implements raft.Transport.
//
// A peer that rejects a request without a log mismatch cannot store it: its disk is full. raft would
// step back through the log all the same, until it sends a snapshot. So the request is retried here.
func (l *backoffLimiter) AppendEntries(id raft.ServerID, target raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	if isHeartbeat(args) {
		return l.Transport.AppendEntries(id, target, args, resp)
	}
	if l.isStale(args.Term) {
		return errStaleTerm
	}
	if l.node.ctx.Err() != nil {
		// A leader that shuts down leaves futures unanswered, and one that steps down does not. This
		// response makes it step down, without a write or a change of its term.
		*resp = raft.AppendEntriesResponse{Term: args.Term + 1}
		return nil
	}
	for {
		if err := l.Transport.AppendEntries(id, target, args, resp); err != nil {
			if l.countFailure(id) {
				l.awaitPeer(id, args.Term)
			}
			return err
		}
		if resp.Success || resp.NoRetryBackoff || resp.Term > args.Term {
			l.clearFailures(id)
			return nil
		}
		if l.countFailure(id) {
			l.pause()
		}
		if !l.replicatesTo(id, args.Term) {
			return errNotStored
		}
	}
}

var errNotStored = errors.New("the member cannot store the entries")

func isHeartbeat(args *raft.AppendEntriesRequest) bool {
	return args.PrevLogEntry == 0 && len(args.Entries) == 0
}

// InstallSnapshot implements raft.Transport. raft keeps the snapshot's file open until it returns.
func (l *backoffLimiter) InstallSnapshot(id raft.ServerID, target raft.ServerAddress, args *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, data io.Reader) error {
	if l.isStale(args.Term) {
		return errStaleTerm
	}
	err := l.Transport.InstallSnapshot(id, target, args, resp, data)
	if err != nil && l.countFailure(id) {
		l.awaitPeer(id, args.Term)
	}
	return err
}

// countFailure counts a failure, and reports whether the limit is reached.
func (l *backoffLimiter) countFailure(id raft.ServerID) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.failures[id]++
	return l.failures[id] >= maxReplicationFailures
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

func (l *backoffLimiter) pause() {
	select {
	case <-time.After(fullDiskRetry):
	case <-l.node.ctx.Done():
	}
}

// awaitPeer returns when a peer has responded to a ping again, when this node no longer
// replicates to it in the term, or when this node stops.
func (l *backoffLimiter) awaitPeer(id raft.ServerID, term uint64) {
	n, failedAt := l.node, time.Now()
	n.pollUntil(n.ctx, peerPoll, func() bool {
		p := n.detector.Peers()[string(id)]
		// A stalled peer responds to pings, but would let the next request time out as well.
		return p.PingedAt.After(failedAt) && p.Stalled < time.Since(failedAt) || !l.replicatesTo(id, term)
	})
}

// isStale reports whether a later term has begun. raft may then have read its request from stores
// that the next leader was changing.
func (l *backoffLimiter) isStale(term uint64) bool {
	<-l.node.started
	return l.node.Term() != term
}

// replicatesTo reports whether this node is the leader of the term, and id is a member.
func (l *backoffLimiter) replicatesTo(id raft.ServerID, term uint64) bool {
	n := l.node
	return n.ctx.Err() == nil && !l.isStale(term) && n.Elected() &&
		slices.ContainsFunc(n.Members(), func(m ConfiguredMember) bool { return m.ID == string(id) })
}
