package raftcompat

import "github.com/hashicorp/raft"

// lockSnapshots keeps this node from taking a snapshot while it receives one from the leader. raft would consider
// the one that finishes last the newest, even if its state is older (RW21 in docs/internals/raft-workarounds.md).
//
// n.snapshotting is a channel with room for one value, which serves as the lock.
func (n *Node) lockSnapshots() (unlock func(), err error) {
	select {
	case n.snapshotting <- struct{}{}:
		return func() { <-n.snapshotting }, nil
	case <-n.ctx.Done():
		return nil, raft.ErrRaftShutdown
	}
}

// TakeSnapshot calls prepare and then takes a snapshot. It waits for any snapshot that is being received,
// and returns raft.ErrNothingNewToSnapshot if the newest one is up to date.
func (n *Node) TakeSnapshot(prepare func() error) error {
	unlock, err := n.lockSnapshots()
	if err != nil {
		return err
	}
	defer unlock()

	// The caller asks for a snapshot when the log is large. But the log can grow by uncommitted entries alone, and raft
	// would then write the same snapshot again (RW34). That is useful only if the newest snapshot is unusable.
	stateUnchanged := n.delivered.Load() <= n.SnapshotIndex() // no later entry has reached the state machine
	if stateUnchanged && !n.snapshots.lost.Load() {
		return raft.ErrNothingNewToSnapshot
	}

	err = prepare()
	if err == nil {
		err = n.Snapshot().Error()
	}
	if err == nil {
		n.snapshots.newest.Store(n.SnapshotIndex())
		n.snapshots.lost.Store(false)
	}
	return err
}

// SnapshotLost reports whether the newest snapshot has become unusable. The caller must then take
// another, or raft would send followers an older one forever (RW23).
func (n *Node) SnapshotLost() bool { return n.snapshots.lost.Load() }

// MarkSnapshotLost records that the newest snapshot is unusable.
func (n *Node) MarkSnapshotLost() { n.snapshots.lost.Store(true) }

// Snapshotting reports whether a snapshot is being taken or received.
func (n *Node) Snapshotting() bool { return len(n.snapshotting) > 0 }
