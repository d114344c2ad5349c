package sim

import (
	"slices"
	"sync"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/internal/consensus/peer"
)

// syncHistory records what a node has ever made durable. It keeps deleted entries, because their
// acknowledgment can arrive later. It is safe for concurrent use.
type syncHistory struct {
	mu       sync.Mutex
	entries  map[logPosition]bool
	last     uint64 // where the latest append ended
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

// checkLeaderWrite checks that nothing has overtaken a leader's write of the entries from first on. The
// write has just ended, and the node does not know yet.
func (proc *process) checkLeaderWrite(first logPosition) {
	m := proc.machine
	c := proc.machine.cluster
	b := proc.backend.Load()
	replicated := slices.ContainsFunc(c.machines, func(other *nodeHost) bool {
		return other != m && other.synced.has(first)
	})
	if b == nil || !replicated && c.Nodes() > 1 {
		return
	}
	event := earlyApply
	if !m.synced.has(first) {
		event = appliedLost
	}
	c.expect(event, b.AppliedIndex() < first.index, "%s applied %+v, which it had not synced", m.config.ID, first)
	if !proc.elected() && proc.ctx.Err() == nil {
		c.expect(earlyTerm, b.Term() <= first.term, "%s entered a later term before it synced %+v", m.config.ID, first)
	}
}

// checkCommitIndex checks a request that proc is about to send.
func (proc *process) checkCommitIndex(request *raft.AppendEntriesRequest) {
	m, commit := proc.machine, request.LeaderCommitIndex
	if last := m.synced.lastIndex(); commit > 0 && proc.ctx.Err() == nil {
		m.cluster.expect(earlyCommit, commit <= last, "%s sent commit index %d, but has synced only %d",
			m.config.ID, commit, last)
	}
}

// checkAcknowledgment checks a request that a follower has accepted. That also covers the entries
// which it already had.
func (c *Cluster) checkAcknowledgment(follower raft.ServerID, request *raft.AppendEntriesRequest) {
	last := logPosition{request.PrevLogEntry, request.PrevLogTerm}
	if n := len(request.Entries); n > 0 {
		last = logPosition{request.Entries[n-1].Index, request.Entries[n-1].Term}
	}
	if h, ok := c.hostOf(peer.NodeName(string(follower))); ok && last.index > 0 {
		c.expect(earlyAck, c.machines[h].synced.has(last), "%s acknowledged %+v, which it has not synced", follower, last)
	}
}
