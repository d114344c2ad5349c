package raftnet

import (
	"errors"
	"math"
	"time"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/raftnet/internal/failover"
)

// applyWait is the retry delay when a snapshot has nothing new because the latest entries are not
// yet applied.
const applyWait = time.Second

// snapshotter decides when to take a snapshot, and how much of the log to retain.
//
// After a snapshot, raft deletes the log except for its newest entries, the "tail". A follower that lags by
// more than the tail has to be sent the whole snapshot.
type snapshotter struct {
	*replica
	peers func() map[string]failover.Peer
}

// run takes a snapshot whenever the log has grown by [snapshotter.growthLimit] since the last one. raft's own trigger
// is not used, because it counts entries, and an entry can have 512 KiB (RW06 in docs/internals/raft-workarounds.md).
func (s *snapshotter) run() {
	for {
		if s.newestIsMissing() {
			s.raft.MarkSnapshotLost()
		}
		if !s.due() {
			if running := s.awaitGrowth(); !running {
				return
			}
			continue
		}
		if err := s.raft.TakeSnapshot(s.setTrailingLogs); err != nil {
			if running := s.awaitRetry(err); !running {
				return
			}
		}
	}
}

// awaitGrowth waits until the log has grown enough for the next snapshot, but at most for SnapshotInterval. It returns
// false if the node stops.
func (s *snapshotter) awaitGrowth() bool {
	s.raft.Log.NotifyAt(s.raft.SnapshotIndex(), s.growthLimit())
	select {
	case <-s.ctx.Done():
		return false
	case <-time.After(s.cfg.Tuning.SnapshotInterval):
	case <-s.raft.Log.Grown():
	}
	return true
}

// awaitRetry waits after a snapshot has failed with err, however much the log grows. It returns false if the node
// stops.
func (s *snapshotter) awaitRetry(err error) bool {
	delay := s.cfg.Tuning.SnapshotInterval
	if errors.Is(err, raft.ErrNothingNewToSnapshot) {
		delay = min(delay, applyWait)
	} else if s.ctx.Err() == nil {
		s.cfg.Logger.Warn("snapshot failed; the log grows until one succeeds", "error", err)
	}
	select {
	case <-s.ctx.Done():
		return false
	case <-time.After(delay):
		return true
	}
}

// growthLimit returns by how many bytes the log may grow between two snapshots. It rises with the size of the newest
// snapshot, so that a large state is not rewritten whenever the log grows a little (D. Ongaro, "Consensus: Bridging
// Theory and Practice", section 5.1.3).
func (s *snapshotter) growthLimit() uint64 {
	limit := s.scaleToSnapshot(s.cfg.Tuning.SnapshotBytes)
	return uint64(math.Ceil(s.stagger() * float64(limit)))
}

// stagger returns this node's fraction of the growth limit, by the rank of its ID: 1, 0.79 or 0.63 with three members.
//
// All nodes have the same log. With the same limit, they would take their snapshots together, and leave no quorum at
// full speed. The ratios are irrational, so the nodes do not meet again at a common multiple.
func (s *snapshotter) stagger() float64 {
	members := s.Members()
	rank := 0
	for _, m := range members {
		if m.ID < s.cfg.ID {
			rank++
		}
	}
	return math.Exp2(-float64(rank) / float64(max(1, len(members))))
}

// newestIsMissing reports whether raft relies on a snapshot that the store no longer has, which shows as a size of 0.
// Marking it as lost makes a new one due.
func (s *snapshotter) newestIsMissing() bool {
	newestSize := s.cfg.Stores.SnapshotBytes // an optional function
	return newestSize != nil && s.raft.SnapshotIndex() > 0 && newestSize() == 0
}

// due reports whether a snapshot is needed: the newest one is unusable, or the log has grown enough since.
func (s *snapshotter) due() bool {
	bytes, _ := s.raft.Log.After(s.raft.SnapshotIndex())
	return s.raft.SnapshotLost() || bytes >= s.growthLimit()
}

// setTrailingLogs sets how many entries raft leaves in the log after the next snapshot, for
// followers to catch up.
func (s *snapshotter) setTrailingLogs() error {
	conf := s.cfg.raftConfig()
	return s.raft.ReloadConfig(raft.ReloadableConfig{
		TrailingLogs:      s.trailingEntries(),
		SnapshotInterval:  conf.SnapshotInterval,
		SnapshotThreshold: conf.SnapshotThreshold,
		HeartbeatTimeout:  conf.HeartbeatTimeout,
		ElectionTimeout:   conf.ElectionTimeout,
	})
}

// catchUpFactor limits the tail that a leader keeps for a lagging member, relative to the usual one.
const catchUpFactor = 4

// trailingEntries returns the number of entries in the tail.
//
// A follower that is receiving a snapshot falls behind by what is written in the meantime. If those entries
// were deleted, it would need another snapshot, and might never catch up. So a leader keeps a longer tail while
// a responsive member lags by more than the usual tail.
func (s *snapshotter) trailingEntries() uint64 {
	usualBytes := s.scaleToSnapshot(s.cfg.Tuning.TrailingBytes)
	usualEntries := s.raft.Log.Tail(usualBytes)
	for id, p := range s.peers() {
		if s.Elected() && p.Responsive && s.lagsByMoreThan(raft.ServerID(id), usualEntries) {
			return s.raft.Log.Tail(catchUpFactor * usualBytes)
		}
	}
	return usualEntries
}

func (s *snapshotter) lagsByMoreThan(member raft.ServerID, entries uint64) bool {
	return s.matched(member)+entries < s.raft.LastIndex()
}

// scaleToSnapshot returns limit, or LogRatio times the size of the newest snapshot if that is more.
func (s *snapshotter) scaleToSnapshot(limit uint64) uint64 {
	if s.cfg.Stores.SnapshotBytes == nil {
		return limit
	}
	return max(limit, uint64(s.cfg.Tuning.LogRatio*float64(s.cfg.Stores.SnapshotBytes())))
}

// noAutomaticSnapshots keeps raft from taking snapshots itself: [snapshotter] decides when.
const noAutomaticSnapshots = math.MaxUint64
