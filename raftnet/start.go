package raftnet

import (
	"time"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/raftnet/internal/raftcompat"
)

// startRaft starts raft with its stores and its transport.
func (n *Node) startRaft() error {
	n.stores = timedStores{LogStore: n.cfg.Stores.Logs, StableStore: n.cfg.Stores.Stable, writes: &n.writes, written: n.wakeAfterWrite, writing: make(chan struct{}, 1)}
	var err error
	limits := n.cfg.Tuning.Limits
	n.raft, err = raftcompat.New(n.ctx, raftcompat.Config{
		Raft: n.raftConfig(), FSM: n.stateMachine(), Transport: n.cfg.Transport, Logger: n.cfg.Logger,
		Logs: n.stores, Stable: n.stores, Snapshots: n.cfg.Stores.Snapshots,
		Limits:  raftcompat.Limits{AppendBytes: limits.AppendBytes, CacheEntries: limits.CacheEntries, CacheBytes: limits.CacheBytes},
		Abstain: n.abstains, Recovered: n.recovered, OnFailure: n.cfg.OnFailure,
	})
	if err != nil {
		return err
	}
	close(n.started)
	return nil
}

// recovered reports whether a peer has responded to a ping sent after failedAt.
func (n *Node) recovered(id raft.ServerID, failedAt time.Time) bool {
	p := n.detector.Peers()[string(id)]
	// A stalled peer responds to pings, but would let the next request time out as well.
	return p.PingedAt.After(failedAt) && p.Stalled < time.Since(failedAt)
}

func (n *Node) raftConfig() *raft.Config {
	conf := raft.DefaultConfig()
	conf.LocalID = raft.ServerID(n.cfg.ID)
	conf.Logger = n.cfg.Logger.Named("raft")
	conf.HeartbeatTimeout = n.cfg.Tuning.ElectionTimeout
	conf.ElectionTimeout = n.cfg.Tuning.ElectionTimeout
	conf.LeaderLeaseTimeout = n.cfg.Tuning.ElectionTimeout
	conf.MaxAppendEntries = n.cfg.Tuning.AppendEntries
	conf.BatchApplyCh = true
	conf.SnapshotThreshold = noAutomaticSnapshots
	conf.SnapshotInterval = n.cfg.Tuning.SnapshotInterval
	conf.ShutdownOnRemove = false // the node exits once its removal is known to be committed
	return conf
}

// Transport carries raft's RPCs. [peer.NewTransport] creates the production transport; the
// simulation supplies its own.
type Transport = raftcompat.Transport
