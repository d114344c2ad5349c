package raftnet

import (
	"slices"
	"sync"

	"github.com/hashicorp/raft"
)

// maxReplicationFailures is how many failures in a row raft may count for a peer that does not
// answer. It then pauses for 80 ms. Earlier failures are not delayed: a connection that was
// reset, or is stale, is best tried again at once.
const maxReplicationFailures = staleTries + 1

// backoffLimiter wraps raft's transport, so that a peer gets entries as soon as it is back.
//
// raft doubles its pause after each failure to replicate, up to 10 s, and nothing ends the pause
// early. Heartbeats go on meanwhile. So a leader whose majority depends on a peer that has just
// come back would keep leading and commit nothing, for as long as many leases last. The limiter
// keeps the count of failures low: it returns the next one only when the peer answers again.
type backoffLimiter struct {
	Transport
	// awaitPeer returns when the peer answers in the term, or needs no entries of it any more.
	awaitPeer func(id raft.ServerID, term uint64)

	mu       sync.Mutex
	failures map[raft.ServerID]int // in a row
}

func newBackoffLimiter(t Transport, awaitPeer func(raft.ServerID, uint64)) *backoffLimiter {
	return &backoffLimiter{Transport: t, awaitPeer: awaitPeer, failures: map[raft.ServerID]int{}}
}

// AppendEntries implements raft.Transport.
func (l *backoffLimiter) AppendEntries(id raft.ServerID, target raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	err := l.Transport.AppendEntries(id, target, args, resp)
	heartbeat := args.PrevLogEntry == 0 && len(args.Entries) == 0
	if !heartbeat && l.countFailures(id, err) >= maxReplicationFailures {
		l.awaitPeer(id, args.Term)
	}
	return err
}

// countFailures records the result of a request, and returns how many have failed in a row.
func (l *backoffLimiter) countFailures(id raft.ServerID, err error) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err == nil {
		delete(l.failures, id)
		return 0
	}
	l.failures[id]++
	return l.failures[id]
}

// awaitPeer returns when a peer has answered a heartbeat that is sent from now on, when this
// node no longer replicates to it in the term, or when this node stops.
func (n *Node) awaitPeer(id raft.ServerID, term uint64) {
	fromNow := readBarrier{term: term, after: n.acks.sent.Load()}
	n.pollUntil(n.ctx, n.cfg.Tuning.Heartbeat/10, func() bool { // as often as raft sends heartbeats
		l := n.current()
		return l == nil || l.term != term || n.acks.answeredIn(fromNow, id) ||
			!slices.ContainsFunc(n.Members(), func(m ConfiguredMember) bool { return m.ID == string(id) })
	})
}
