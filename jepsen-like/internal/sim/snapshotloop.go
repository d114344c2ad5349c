package sim

import (
	"fmt"
	"sync"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// maxInstallations is how often in a row a peer must install one snapshot for replication to count as stuck
// in a loop. The final checks would miss such a loop, because the leader's next snapshot ends it, and the
// simulation takes snapshots often.
const maxInstallations = 10

// checkSnapshotLoop records a violation if a peer has installed the same snapshot too often.
func (t *transport) checkSnapshotLoop(
	id raft.ServerID,
	args *raft.InstallSnapshotRequest,
	resp *raft.InstallSnapshotResponse,
) {
	m := t.proc.machine
	m.cluster.checks.count(eventSnapshotLoop) // counts that the check was made, not a violation
	if !resp.Success {
		return
	}
	inARow := t.installations.count(id, args)
	if inARow == maxInstallations {
		m.cluster.recordEvent(m, eventSnapshotLoop,
			fmt.Sprintf("%s installed its snapshot at index %d %d times in a row",
				id, args.LastLogIndex, maxInstallations))
		wakeup.Sleep(t.proc.ctx, recoveryTimeout) // the run has failed anyway, so slow the loop down to save CPU time
	}
}

// installations has the snapshot that each peer installed last, until the peer accepts entries.
type installations struct {
	mu     sync.Mutex
	byPeer map[raft.ServerID]installation
}

// installation counts how often in a row a peer has confirmed one snapshot to the leader of one term.
type installation struct {
	term, index uint64
	count       int
}

func newInstallations() *installations {
	return &installations{byPeer: map[raft.ServerID]installation{}}
}

// count records that a peer has installed a snapshot, and returns how often in a row it has.
func (n *installations) count(id raft.ServerID, args *raft.InstallSnapshotRequest) int {
	n.mu.Lock()
	defer n.mu.Unlock()
	last := n.byPeer[id]
	if last.term != args.Term || last.index != args.LastLogIndex {
		last = installation{term: args.Term, index: args.LastLogIndex}
	}
	last.count++
	n.byPeer[id] = last
	return last.count
}

// clear resets the peer's count, because it has accepted entries. It reports whether those are its first
// since a snapshot.
func (n *installations) clear(id raft.ServerID) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	_, ok := n.byPeer[id]
	delete(n.byPeer, id)
	return ok
}
