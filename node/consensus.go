package node

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"

	"github.com/leasenode/leasenode/api"
	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/consensus/storage"
	"github.com/leasenode/leasenode/raftnet"
)

// This file has the last two steps of the startup, openState and openConsensus. By then, the node knows its
// cluster, which n.identity records, and the peer port n.port is open. The API servers are running too, but with a
// placeholder in n.backend that rejects requests.

// openState opens raft's stores and the state machine.
func (n *Node) openState(context.Context) (err error) {
	n.stores, err = n.deps.OpenStores(storage.Config{
		Dir:            n.cfg.DataDir,
		Free:           n.deps.FreeSpace,
		Initialized:    n.identity.Joined,
		Logger:         n.deps.Logger.Named("disk"),
		Registry:       n.deps.Registry,
		OnFailure:      n.deps.Exit,
		OnHang:         n.deps.Exit,
		IsLeader:       n.elected,
		VerifySnapshot: fsm.VerifySnapshot,
	})
	if err != nil {
		return err
	}
	// Prepare the log at the first start. At later starts, this checks that the log has not been lost or swapped.
	if err := raftnet.InitLog(n.identity, n.raftStores()); err != nil {
		return err
	}

	n.state, err = fsm.Open(fsm.Config{
		Dir:          filepath.Join(n.cfg.DataDir, "state"),
		Logger:       n.deps.Logger.Named("state"),
		OnFailure:    n.stateFailed,
		EntryVersion: n.deps.EntryVersion,
		EventLog:     n.deps.EventLog,
		Limits:       n.deps.StateLimits,
	})
	return err
}

// stateFailed stops the node because its state machine has failed.
func (n *Node) stateFailed(err error) {
	if _, corrupt := errors.AsType[*fsm.CorruptStateError](err); corrupt {
		err = fmt.Errorf("%w: restart the node, which rebuilds the state from its snapshot and log; "+
			"if this happens again, check the memory and the disk, and replace the member (leasenode member replace)",
			err)
	}
	n.fail(err)
}

func (n *Node) raftStores() raftnet.Stores {
	return raftnet.Stores{
		Logs:          n.stores.Logs,
		Stable:        n.stores.Stable,
		Snapshots:     n.stores.Snapshots,
		SnapshotBytes: n.stores.SnapshotBytes,
		EntryVersion:  n.deps.EntryVersion,
	}
}

// openConsensus starts raft and switches the API to the real backend.
func (n *Node) openConsensus(ctx context.Context) error {
	// Ask the other members before taking part in raft. They may know that this node was removed, or that its data
	// directory is an outdated copy.
	if err := n.port.Contact(ctx); err != nil {
		return err
	}
	if err := context.Cause(ctx); err != nil {
		return err
	}

	r, err := raftnet.Open(raftnet.Config{
		ID:           n.identity.ServerID(),
		Settings:     n.identity.Settings,
		FSM:          n.state,
		EpochFloor:   n.identity.Current().EpochFloor,
		AwaitRestore: n.identity.Current().AwaitRestore,
		Transport:    n.deps.NewTransport(n.port, n.deps.Logger.Named("transport")),
		Peers:        n.port.Pings(),
		Members:      n.port,
		Committed:    n.port.Committed,
		Stores:       n.raftStores(),
		Abstain:      n.stores.Full, // a node with a full disk does not stand for election
		Priority:     n.cfg.Priority,
		Clock:        n.deps.Clock,
		Yield:        n.yield,
		TestClock:    n.deps.TestClock,
		Tuning:       n.cfg.tuning(n.deps.Tuning),
		Logger:       n.deps.Logger,
		Metrics:      raftnet.NewMetrics(n.deps.Registry),
		KeyQuotas:    n.keyQuotas,
		Trace:        n.tracer.EntryHook(),
		OnFailure: func(err error) {
			n.fail(&storage.Error{Op: "install a snapshot", Dir: n.cfg.DataDir, Err: err})
		},
	})
	if err != nil {
		return err
	}
	r.NotifyLeaderChange(n.leaderChanged)
	n.raft.Store(r)
	backend := api.Backend{Consensus: consensus{r, n.identity.ClusterID(), n.port, &n.apiAddrs}, State: state{n.state}}
	if n.deps.Wrap != nil { // tests inject faults here
		backend.Consensus, backend.State = n.deps.Wrap(backend.Consensus, backend.State)
	}
	n.backend.Store(&backend)
	return nil
}

// elected reports whether this node is the raft leader.
func (n *Node) elected() bool {
	r := n.raft.Load()
	return r != nil && r.Elected()
}

// appliedIndex returns the index of the last applied log entry, or 0 until raft has started. Other goroutines call
// it during the startup, and may read n.state only once n.raft is set.
func (n *Node) appliedIndex() uint64 {
	if n.raft.Load() == nil {
		return 0
	}
	return n.state.AppliedIndex()
}
