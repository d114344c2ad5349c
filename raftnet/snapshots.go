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

// run takes a snapshot whenever the log has grown by a certain number of bytes since the last one. raft then truncates
// the log. raft's own trigger is not used, because it counts entries, and an entry can have 512 KiB (RW06 in
// docs/internals/raft-workarounds.md).
//
// The number of bytes grows with the size of the latest snapshot, so that a large state is not rewritten whenever the
// log grows a little (D. Ongaro, "Consensus: Bridging Theory and Practice", section 5.1.3).
func (s *snapshotter) run() {
	for {
		wait := s.cfg.Tuning.SnapshotInterval
		grown := s.raft.Log.Grown() // signals when the log reaches the size set with NotifyAt
		if s.newestIsMissing() {
			s.raft.MarkSnapshotLost()
		}
		if s.due() {
			err := s.raft.TakeSnapshot(s.setTrailingLogs)
			if err == nil {
				continue
			}
			if errors.Is(err, raft.ErrNothingNewToSnapshot) {
				wait = min(wait, applyWait)
			} else if s.ctx.Err() == nil {
				s.cfg.Logger.Warn("snapshot failed; the log grows until one succeeds", "error", err)
			}
			grown = nil // wait before the next attempt, however much the log grows
		} else {
			// Ask the log to wake the select below when it has grown enough for the next snapshot.
			s.raft.Log.NotifyAt(s.raft.SnapshotIndex(), s.scaleToSnapshot(s.cfg.Tuning.SnapshotBytes))
		}

		select {
		case <-s.ctx.Done():
			return
		case <-time.After(wait):
		case <-grown:
		}
	}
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
	return s.raft.SnapshotLost() || bytes >= s.scaleToSnapshot(s.cfg.Tuning.SnapshotBytes)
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
// a responsive member lags by more than the usual tail. s.matched is the last entry that the member has.
func (s *snapshotter) trailingEntries() uint64 {
	bytes := s.scaleToSnapshot(s.cfg.Tuning.TrailingBytes)
	usual := s.raft.Log.Tail(bytes)
	for id, p := range s.peers() {
		if s.Elected() && p.Responsive && s.matched(raft.ServerID(id))+usual < s.raft.LastIndex() {
			return s.raft.Log.Tail(catchUpFactor * bytes)
		}
	}
	return usual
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
