package sim

import (
	"slices"
	"sync"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/internal/consensus/peer"
)

// This file checks that no node relies on a log entry before it has synced it to disk. That is easy to get
// wrong, because a leader sends an entry to its followers while it is still writing it. The followers can
// thus have an entry that the leader may yet lose.
//
// The simulated disk records each completed write in the machine's syncHistory, m.synced. The log wrapper
// (stores.go) and the transport (transport.go) call the checks.

// syncHistory records what a node has ever made durable. It keeps entries that the node has deleted since,
// because an acknowledgment of them may still be on its way to the leader. It is safe for concurrent use.
type syncHistory struct {
	mu       sync.Mutex
	entries  map[logPosition]bool
	last     uint64 // the index of the last entry of the latest append
	snapshot uint64 // the highest index of a snapshot
}

func (h *syncHistory) addEntries(entries []*raft.Log) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.entries == nil {
		h.entries = map[logPosition]bool{}
	}
	for _, e := range entries {
		h.entries[logPosition{e.Index, e.Term}] = true
		h.last = e.Index
	}
}

func (h *syncHistory) addSnapshot(index uint64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.snapshot = max(h.snapshot, index)
}

// has reports whether the node has synced the entry, or a snapshot that covers it.
func (h *syncHistory) has(at logPosition) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return at.index <= h.snapshot || h.entries[at]
}

func (h *syncHistory) lastIndex() uint64 {
	h.mu.Lock()
	defer h.mu.Unlock()
	return max(h.last, h.snapshot)
}

// checkLeaderWrite is called when a leader's write of log entries has succeeded or failed, but before the node learns
// the result. first is the position of the first entry. At this moment:
//
//   - The node must not have applied the entries yet.
//   - If the node has stepped down during the write, it must not have entered a later term yet.
//
// c.expect() records its event as a violation if its condition is false.
func (proc *process) checkLeaderWrite(first logPosition) {
	m := proc.machine
	c := proc.machine.cluster
	b := proc.backend.Load()
	replicated := slices.ContainsFunc(c.machines, func(other *machine) bool {
		return other != m && other.synced.has(first)
	})
	if b == nil { // raft is not running yet
		return
	}
	if !replicated && c.Nodes() > 1 { // no follower has the entry, so the leader cannot mistake it for committed
		return
	}

	event := eventEarlyApply
	if !m.synced.has(first) { // the write failed, or was lost in a crash
		event = eventAppliedLost
	}
	c.expect(event, b.AppliedIndex() < first.index, "%s applied %+v, which it had not synced", m.config.ID, first)
	if !proc.isLeader() && !proc.isDead() {
		c.expect(eventEarlyTerm, b.Term() <= first.term, "%s entered a later term before it synced %+v",
			m.config.ID, first)
	}
}

// checkCommitIndex checks an outgoing request: its commit index must not exceed what proc has synced. A heartbeat has
// the commit index 0, which announces nothing.
func (proc *process) checkCommitIndex(request *raft.AppendEntriesRequest) {
	m, commit := proc.machine, request.LeaderCommitIndex
	if last := m.synced.lastIndex(); commit > 0 && !proc.isDead() {
		m.cluster.expect(eventEarlyCommit, commit <= last, "%s sent commit index %d, but has synced only %d",
			m.config.ID, commit, last)
	}
}

// checkAcknowledgment checks that a follower that has accepted a request has synced the request's last entry.
// By accepting a request without entries, a follower acknowledges the entry PrevLogEntry. A heartbeat has 0
// there, and acknowledges nothing.
func (c *Cluster) checkAcknowledgment(follower raft.ServerID, request *raft.AppendEntriesRequest) {
	last := logPosition{request.PrevLogEntry, request.PrevLogTerm}
	if n := len(request.Entries); n > 0 {
		last = logPosition{request.Entries[n-1].Index, request.Entries[n-1].Term}
	}
	if h, ok := c.hostOf(peer.NodeName(string(follower))); ok && last.index > 0 {
		c.expect(eventEarlyAck, c.machines[h].synced.has(last), "%s acknowledged %+v, which it has not synced",
			follower, last)
	}
}
