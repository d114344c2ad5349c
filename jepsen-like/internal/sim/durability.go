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
// The simulated disk records each completed write in its machine's [syncHistory]. The simulated log (logwrite.go) and
// transport (transport.go) call the checks below. Each check ends in [Cluster.expect], which records a violation if
// its condition is false.
//
// A machine is a simulated host, and a process is one run of the node on that machine.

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
//   - The node must not have applied the entries yet, even if a follower has acknowledged them.
//   - If the node has stepped down during the write, it must not have entered a later term yet.
func (proc *process) checkLeaderWrite(first logPosition) {
	m := proc.machine
	c := proc.machine.cluster
	node := proc.backend.Load()
	if node == nil { // raft is not running yet
		return
	}
	if !m.couldMistakeForCommitted(first) {
		return
	}

	violation := eventEarlyApply
	if !m.synced.has(first) { // the write failed, or was lost in a crash
		violation = eventAppliedLost
	}
	notApplied := node.AppliedIndex() < first.index
	c.expect(violation, notApplied, "%s applied %+v, which it had not synced", m.config.ID, first)

	steppedDown := !proc.isLeader() && !proc.isDead()
	if steppedDown {
		c.expect(eventEarlyTerm, node.Term() <= first.term, "%s entered a later term before it synced %+v",
			m.config.ID, first)
	}
}

// couldMistakeForCommitted reports whether the leader m could take an entry for committed before it has synced the
// entry itself. That needs a follower that has the entry, or a cluster of one node.
func (m *machine) couldMistakeForCommitted(entry logPosition) bool {
	followerHasEntry := slices.ContainsFunc(m.cluster.machines, func(other *machine) bool {
		return other != m && other.synced.has(entry)
	})
	return followerHasEntry || m.cluster.Nodes() <= 1
}

// checkCommitIndex checks an outgoing request: its commit index must not exceed what proc has synced. A heartbeat has
// the commit index 0, which announces nothing.
func (proc *process) checkCommitIndex(request *raft.AppendEntriesRequest) {
	m, commit := proc.machine, request.LeaderCommitIndex
	last := m.synced.lastIndex()
	if commit > 0 && !proc.isDead() {
		m.cluster.expect(eventEarlyCommit, commit <= last, "%s sent commit index %d, but has synced only %d",
			m.config.ID, commit, last)
	}
}

// checkAcknowledgment is called when a follower has accepted a request. That tells the leader that the follower's log
// reaches up to the request's last entry, so the follower must have synced that entry.
func (c *Cluster) checkAcknowledgment(follower raft.ServerID, request *raft.AppendEntriesRequest) {
	last := lastPositionOf(request)
	if h, ok := c.hostOf(peer.NodeName(string(follower))); ok && last.index > 0 {
		c.expect(eventEarlyAck, c.machines[h].synced.has(last), "%s acknowledged %+v, which it has not synced",
			follower, last)
	}
}

// lastPositionOf returns the entry that a follower acknowledges by accepting request. That is zero for a heartbeat.
func lastPositionOf(request *raft.AppendEntriesRequest) logPosition {
	if len(request.Entries) == 0 {
		return logPosition{request.PrevLogEntry, request.PrevLogTerm}
	}
	last := request.Entries[len(request.Entries)-1]
	return logPosition{last.Index, last.Term}
}
