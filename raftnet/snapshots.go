package raftnet

import (
	"errors"
	"math"
	"strconv"
	"time"

	"github.com/hashicorp/raft"
)

// snapshotGrowth is the maximum factor by which a large snapshot raises the log's byte limits.
const snapshotGrowth = 4

// applyWait is the time until the next attempt if a snapshot has nothing new, because the
// latest entries are not applied yet.
const applyWait = time.Second

// snapshotLoop takes a snapshot when the log since the last one exceeds a limit in entries or
// bytes; raft then truncates the log. raft itself counts only entries (RW06), which can be 512 KiB
// each.
//
// The byte limit grows with the latest snapshot (D. Ongaro, "Consensus: Bridging Theory and
// Practice", section 5.1.3), so that a large state is not rewritten whenever the log grows a
// little.
func (n *Node) snapshotLoop() {
	for {
		wait, grown := n.cfg.Tuning.SnapshotInterval, n.log.grown
		if n.snapshotIsDue() {
			err := n.takeSnapshot()
			if err == nil {
				continue
			}
			if errors.Is(err, raft.ErrNothingNewToSnapshot) {
				wait = min(wait, applyWait)
			}
			grown = nil
		} else {
			n.log.notifyAt(n.snapshotIndex(), n.scaleToSnapshot(n.cfg.Tuning.SnapshotBytes))
		}
		select {
		case <-n.ctx.Done():
			return
		case <-time.After(wait):
		case <-grown:
		}
	}
}

func (n *Node) snapshotIsDue() bool {
	bytes, entries := n.log.after(n.snapshotIndex())
	return n.snapshots.lost.Load() || entries >= n.cfg.Tuning.SnapshotEntries || bytes >= n.scaleToSnapshot(n.cfg.Tuning.SnapshotBytes)
}

// lockSnapshots keeps this node from taking and receiving snapshots at the same time. raft would
// consider the one that finishes last the newest.
func (n *Node) lockSnapshots() (unlock func(), err error) {
	select {
	case n.snapshotting <- struct{}{}:
		return func() { <-n.snapshotting }, nil
	case <-n.ctx.Done():
		return nil, raft.ErrRaftShutdown
	}
}

func (n *Node) takeSnapshot() error {
	unlock, err := n.lockSnapshots()
	if err != nil {
		return err
	}
	defer unlock()
	// Uncommitted entries make a snapshot due as well, and raft would write the same one again.
	if n.delivered.Load() <= n.snapshotIndex() && !n.snapshots.lost.Load() {
		return raft.ErrNothingNewToSnapshot
	}
	if err = n.setTrailingLogs(); err == nil {
		err = n.raft.Snapshot().Error()
	}
	if err == nil {
		n.snapshots.newest.Store(n.snapshotIndex())
		n.snapshots.lost.Store(false)
	}
	if err != nil && !errors.Is(err, raft.ErrNothingNewToSnapshot) && n.ctx.Err() == nil {
		n.cfg.Logger.Warn("snapshot failed; the log grows until one succeeds", "error", err)
	}
	return err
}

// setTrailingLogs sets how many entries raft leaves in the log after the next snapshot, for
// followers to catch up. A follower that receives a snapshot lags by what is written in the
// meantime, so a larger snapshot leaves more entries.
func (n *Node) setTrailingLogs() error {
	conf := n.raftConfig()
	return n.raft.ReloadConfig(raft.ReloadableConfig{
		TrailingLogs:     min(n.cfg.Tuning.TrailingEntries, n.log.tail(n.scaleToSnapshot(n.cfg.Tuning.TrailingBytes))),
		SnapshotInterval: conf.SnapshotInterval, SnapshotThreshold: conf.SnapshotThreshold,
		HeartbeatTimeout: conf.HeartbeatTimeout, ElectionTimeout: conf.ElectionTimeout,
	})
}

// scaleToSnapshot returns a limit in bytes, raised to the size of the newest snapshot but to no
// more than snapshotGrowth times the limit.
func (n *Node) scaleToSnapshot(limit uint64) uint64 {
	if n.cfg.Stores.SnapshotBytes == nil {
		return limit
	}
	return min(max(limit, n.cfg.Stores.SnapshotBytes()), limit*snapshotGrowth)
}

// snapshotIndex returns the index of the newest snapshot, or 0 if there is none.
func (n *Node) snapshotIndex() uint64 {
	index, err := strconv.ParseUint(n.raft.Stats()["last_snapshot_index"], 10, 64)
	if err != nil {
		return 0
	}
	return index
}

// noAutomaticSnapshots keeps raft from taking snapshots itself: snapshotLoop decides when.
const noAutomaticSnapshots = math.MaxUint64
