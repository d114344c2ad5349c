package raftnet

import (
	"context"
	"fmt"
	"runtime"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/raftnet/internal/raftcompat"
)

// stopWait is the minimum time that Close gives raft to finish pending requests.
const stopWait = 2 * time.Second

// Node is one node of the raft group. All methods are safe for concurrent use.
type Node struct {
	*replica
	// Each component uses only those above it.
	monitor    *monitor          // measures latencies, and runs the failure detector
	waits      *waitQueues       // holds the acquires that wait for a key
	admission  *admission        // rejects new leases under overload
	proposer   *proposer         // packs mutations into log entries
	reads      *readIndex        // confirms the leadership for linearizable reads
	transfers  *leaderTransfer   // moves the leadership to another voter
	membership *membership       // adds and removes members
	preference *leaderPreference // hands over to a higher priority
	retirer    *retirer          // deletes the records of idle keys

	stop    context.CancelFunc
	closing sync.Once
}

// Open starts the node. If it fails, it closes the transport.
func Open(cfg Config) (*Node, error) {
	n := newNode(cfg)
	if err := n.startRaft(); err != nil {
		n.stop()
		return nil, err
	}

	cfg.Metrics.registerGauges(n)
	n.wg.Go(n.leadershipLoop)
	n.wg.Go(n.proposer.run)
	n.wg.Go(n.waits.run)
	n.wg.Go(n.tickLoop)
	n.wg.Go(func() { n.load.probeLoop(n.ctx, n.cfg.Yield) })
	n.wg.Go((&snapshotter{n.replica, n.monitor.detector.Peers}).run)
	n.wg.Go(n.retirer.run)
	n.wg.Go((&maintainer{n.replica}).run)
	n.wg.Go(n.reads.run)
	if cfg.Members != nil {
		n.wg.Go(n.membership.run)
	}

	n.wg.Go(n.monitor.watchMainLoop)
	n.wg.Go(func() { n.transfers.slowLeaderLoop(n.preference.check) })
	n.wg.Go(n.monitor.quorumLoop)
	n.wg.Go(func() { n.monitor.detector.Run(n.ctx) })
	return n, nil
}

// newNode connects the components, and starts none of them.
func newNode(cfg Config) *Node {
	r := &replica{
		cfg:        cfg,
		load:       newLoadMeter(cfg.Tuning.Limits),
		started:    make(chan struct{}),
		reopenTerm: make(chan struct{}, 1),
	}
	if cfg.Yield == nil {
		r.cfg.Yield = runtime.Gosched
	}
	// The components get a clock that omits pauses of the process. Only the wait queues use the original.
	r.cfg.Clock = newRunningClock(cfg.Clock, cfg.Tuning.Tick)
	n := &Node{replica: r, monitor: newMonitor(r)}
	r.ctx, n.stop = context.WithCancel(context.Background())

	queue := newProposalQueue(cfg.Tuning.QueueBytes)
	n.waits = newWaitQueues(r.ctx, queue, cfg.Metrics)
	n.waits.now = cfg.Clock.Monotonic
	n.waits.clusterNow = r.Reading
	n.waits.readKey = cfg.FSM.Get

	n.admission = &admission{replica: r, waits: n.waits}
	n.proposer = newProposer(r, queue, n.waits, &n.monitor.timings)
	n.reads = &readIndex{replica: r, wake: make(chan struct{}, 1)}

	// This semaphore keeps membership changes and the transfers that a leader starts itself from overlapping.
	changing := make(chan struct{}, 1)
	n.transfers = &leaderTransfer{replica: r, monitor: n.monitor, proposer: n.proposer, changing: changing}
	n.membership = &membership{
		replica:      r,
		transfers:    n.transfers,
		tick:         n.proposer.tick,
		roundTimeout: n.monitor.roundTimeout,
		changing:     changing,
	}
	n.preference = &leaderPreference{membership: n.membership, began: time.Now(), busy: make(chan struct{}, 1)}
	n.retirer = &retirer{
		replica:       r,
		propose:       n.Propose,
		clockAdvanced: make(chan struct{}, 1),
		keyCounts:     map[string]int{},
		throttle:      newScanThrottle(),
	}
	return n
}

// startRaft starts raft with its stores and its transport.
func (n *Node) startRaft() error {
	n.monitor.stores = timedStores{
		LogStore:    n.cfg.Stores.Logs,
		StableStore: n.cfg.Stores.Stable,
		writes:      &n.monitor.writes,
		written:     n.proposer.wakeAfterWrite,
		writing:     make(chan struct{}, 1),
	}
	var err error
	limits := n.cfg.Tuning.Limits
	n.raft, err = raftcompat.New(n.ctx, raftcompat.Config{
		Raft:      n.cfg.raftConfig(),
		FSM:       n.stateMachine(),
		Transport: n.cfg.Transport,
		Logger:    n.cfg.Logger,
		Logs:      n.monitor.stores,
		Stable:    n.monitor.stores,
		Snapshots: n.cfg.Stores.Snapshots,
		Limits: raftcompat.Limits{
			AppendBytes:  limits.AppendBytes,
			CacheEntries: limits.CacheEntries,
			CacheBytes:   limits.CacheBytes,
		},
		Abstain:   n.abstains,
		Recovered: n.monitor.recovered,
		OnFailure: n.cfg.OnFailure,
	})
	if err != nil {
		return err
	}
	close(n.started)
	return nil
}

// stateMachine returns the state machine to which raft applies entries.
func (n *Node) stateMachine() raft.BatchingFSM {
	machine := timedFSM{n.cfg.FSM, &n.monitor.applies}
	if n.cfg.Trace == nil {
		return machine
	}
	return tracedFSM{machine}
}

// Close stops the node and returns when its goroutines have ended. A leader first finishes the
// pending requests and transfers the leadership. It is idempotent.
func (n *Node) Close() error {
	var err error
	n.closing.Do(func() {
		n.preference.close()
		n.drain()
		n.transfers.resign()
		n.stop()
		n.wg.Wait()
		n.waitFutures()
		err = n.raft.Close()
		n.transfers.requests.close()
		n.cfg.Metrics.unregisterGauges()
	})
	return err
}

// drain closes the queue to new requests and waits until all earlier ones have an outcome. To find out when, it queues
// a tick, an item without a mutation, behind all others. It gives up if the quorum is lost, or after a timeout.
func (n *Node) drain() {
	ctx, cancel := context.WithTimeout(n.ctx, max(stopWait, n.monitor.handoverTimeout()))
	defer cancel()
	n.waits.close(fmt.Errorf("this node is stopping: %w", lease.ErrUnavailable))
	last := newTick(ctx)
	last.priority = priorityLast // also closes the queue
	err := n.proposer.queue.add(last)
	if err != nil || n.raft.State() != raft.Leader {
		return
	}
	select {
	case <-last.done:
	case <-*n.monitor.quorumLost.Load():
	case <-ctx.Done():
	}
}

// Health returns the current measurements. It waits neither for raft nor for the disk.
func (n *Node) Health() Health { return n.monitor.health() }

// SetDisputed records that this node's state differs from a voter's at that log index, and that it is not known
// which of them is right. An index of 0 ends the dispute. It is safe for concurrent use.
//
// Meanwhile, mutations that this node would propose fail with [lease.ErrUnavailable], because their outcomes
// would come from that state. Replication, ticks and member changes continue, so that the dispute can be
// resolved.
func (n *Node) SetDisputed(index uint64) { n.proposer.disputedIndex.Store(index) }
