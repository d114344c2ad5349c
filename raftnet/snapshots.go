package raftnet

import (
	"errors"
	"math"
	"time"

	"github.com/hashicorp/raft"
)

// applyWait is the retry delay when a snapshot has nothing new because the latest entries are not
// yet applied.
const applyWait = time.Second

// snapshotLoop takes a snapshot when the log since the last one exceeds a limit in
// bytes; raft then truncates the log. raft itself counts only entries (RW06), which can be 512 KiB
// each.
//
// The byte limit grows with the latest snapshot (D. Ongaro, "Consensus: Bridging Theory and
// Practice", section 5.1.3), so that a large state is not rewritten whenever the log grows a
// little.
func (n *Node) snapshotLoop() {
	for {
		wait, grown := n.cfg.Tuning.SnapshotInterval, n.raft.Log.Grown()
		if size := n.cfg.Stores.SnapshotBytes; size != nil && n.raft.SnapshotIndex() > 0 && size() == 0 {
			n.raft.MarkSnapshotLost()
		}
		if n.snapshotIsDue() {
			err := n.raft.TakeSnapshot(n.setTrailingLogs)
			if err == nil {
				continue
			}
			if errors.Is(err, raft.ErrNothingNewToSnapshot) {
				wait = min(wait, applyWait)
			} else if n.ctx.Err() == nil {
				n.cfg.Logger.Warn("snapshot failed; the log grows until one succeeds", "error", err)
			}
			grown = nil
		} else {
			n.raft.Log.NotifyAt(n.raft.SnapshotIndex(), n.scaleToSnapshot(n.cfg.Tuning.SnapshotBytes))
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
	bytes, _ := n.raft.Log.After(n.raft.SnapshotIndex())
	return n.raft.SnapshotLost() || bytes >= n.scaleToSnapshot(n.cfg.Tuning.SnapshotBytes)
}

// setTrailingLogs sets how many entries raft leaves in the log after the next snapshot, for
// followers to catch up.
func (n *Node) setTrailingLogs() error {
	conf := n.raftConfig()
	return n.raft.ReloadConfig(raft.ReloadableConfig{
		TrailingLogs:     n.trailingEntries(),
		SnapshotInterval: conf.SnapshotInterval, SnapshotThreshold: conf.SnapshotThreshold,
		HeartbeatTimeout: conf.HeartbeatTimeout, ElectionTimeout: conf.ElectionTimeout,
	})
}

// catchUpFactor limits the tail that a leader keeps for a lagging member, relative to the usual one.
const catchUpFactor = 4

// trailingEntries returns the length of the tail. A follower that receives a snapshot lags by what is
// written in the meantime, and needs another if those entries are deleted.
func (n *Node) trailingEntries() uint64 {
	bytes := n.scaleToSnapshot(n.cfg.Tuning.TrailingBytes)
	usual := n.raft.Log.Tail(bytes)
	for id, p := range n.detector.Peers() {
		if n.Elected() && p.Responsive && n.matched(raft.ServerID(id))+usual < n.raft.LastIndex() {
			return n.raft.Log.Tail(catchUpFactor * bytes)
		}
	}
	return usual
}

// scaleToSnapshot returns a limit in bytes, raised in proportion to the newest snapshot.
func (n *Node) scaleToSnapshot(limit uint64) uint64 {
	if n.cfg.Stores.SnapshotBytes == nil {
		return limit
	}
	return max(limit, uint64(n.cfg.Tuning.LogRatio*float64(n.cfg.Stores.SnapshotBytes())))
}

// noAutomaticSnapshots keeps raft from taking snapshots itself: snapshotLoop decides when.
const noAutomaticSnapshots = math.MaxUint64
