package raftnet

import (
	"errors"
	"fmt"

	"github.com/hashicorp/raft"
)

// startRaft starts raft with its stores and its transport.
func (n *Node) startRaft() error {
	n.stores = timedStores{LogStore: n.cfg.Stores.Logs, StableStore: n.cfg.Stores.Stable, writes: &n.writes, written: n.wakeAfterWrite, writing: make(chan struct{}, 1)}
	var err error
	if n.log, err = newBoundedLog(n.stores, n.cfg.Tuning.Limits); err != nil {
		return errors.Join(fmt.Errorf("read the log: %w", err), n.cfg.Transport.Close())
	}
	n.filter = newRPCFilter(n.acks)
	n.snapshots = &snapshotStore{SnapshotStore: n.cfg.Stores.Snapshots, log: n.log, committed: n.committed}
	log := &configurationLog{boundedLog: n.log}
	n.raft, err = raft.NewRaft(n.raftConfig(), n.stateMachine(), log, n.stores, n.snapshots, addressGuard{n.filter, log})
	if err != nil {
		return errors.Join(fmt.Errorf("start raft: %w", err), n.filter.Close())
	}
	close(n.started)
	n.filter.start(n.rewriteRequest, n.receiveSnapshot)
	return nil
}
