package raftnet

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/consensus/peer"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/raftnet/internal/failover"
	"github.com/leasenode/leasenode/raftnet/internal/raftcompat"
)

// Config holds the settings and the dependencies of a [Node].
type Config struct {
	// ID is the raft ID of the node: see [peer.Membership.ServerID].
	ID string
	// Settings are the initial cluster settings from the [peer.Identity]. Only the cluster's first
	// leader uses them.
	Settings fsm.Settings
	// EpochFloor and AwaitRestore come from the [peer.Membership]. Only the first leader uses them.
	EpochFloor   uint64
	AwaitRestore bool
	FSM          *fsm.FSM
	// Transport carries raft's messages; the node closes it.
	Transport Transport
	// Peers carries the pings of the failure detector; see [peer.Port.Pings].
	Peers failover.Peers
	// Members holds the addresses and versions of members; nil if they never change.
	Members Directory
	// Stores have been initialized with [InitLog]. The node does not close them.
	Stores Stores
	// Abstain reports whether the node must not campaign now, because it cannot
	// write its log. It must not block.
	Abstain func() bool
	// KeyQuotas returns the current quotas that limit keys, so that the leader can retire keys
	// before they are reached. May be nil.
	KeyQuotas func() []lease.PrefixQuota
	// Committed returns an index that a member knows to be committed. The node does not stand for
	// election before its log reaches it: it could win only if a quorum has lost entries. It must not
	// block. May be nil.
	Committed func() uint64
	// OnFailure is called when a snapshot from the leader was stored but cannot be restored. The node
	// must then be closed, and can be restarted. It must not block.
	OnFailure func(error)
	Clock     lease.Clock
	// TestClock freezes the cluster clock while this node is the leader, so that only
	// [Node.AdvanceClock] moves it. It is for testing applications. Holders measure real time, so
	// it is unsafe in production. Raft's timers, waits and metrics still use Clock and real time.
	TestClock bool
	Tuning    Tuning
	Logger    hclog.Logger
	Metrics   *Metrics
	// Trace, if set, is called for each applied mutation that this node proposed, with the
	// context of its call, before that call returns. It must not block.
	Trace func(ctx context.Context, entry EntryTimes)
}

// Stores are raft's durable stores.
type Stores struct {
	Logs      raft.LogStore
	Stable    raft.StableStore
	Snapshots raft.SnapshotStore
	// SnapshotBytes returns the size of the newest snapshot, or 0 if there is none. It is nil if
	// the store does not know sizes.
	SnapshotBytes func() uint64
}

// Tuning holds the timeouts of consensus, and the limits of the log. Safety depends on none of them.
type Tuning struct {
	// ElectionTimeout is how long raft lets a follower wait for its leader, a candidate for votes,
	// and a leader for a quorum. It is a backstop for the failure detector. A vote takes two
	// writes, so it must exceed twice the slowest write plus a round trip.
	ElectionTimeout time.Duration
	// MinSilence is the shortest time for which a leader must miss pings to be replaced. The
	// failure detector raises it on slow links and busy machines.
	MinSilence time.Duration
	// Tick is how often the leader commits its clock while leases are held. A failover extends leases
	// by at most Tick plus the time without a leader.
	Tick time.Duration
	// SnapshotBytes is the size of new entries that triggers a snapshot. A larger value costs time
	// at startup; a smaller one writes the state more often. SnapshotInterval is how soon a failed
	// or corrupt snapshot is taken again.
	SnapshotBytes    uint64
	SnapshotInterval time.Duration
	// TrailingBytes limits the entries that stay in the log after a snapshot, so that a follower
	// that lags a little, or is receiving a snapshot, can catch up from the log. Both sizes grow
	// with the state: see LogRatio.
	TrailingBytes uint64
	// VersionDelay is how long all members must support a newer entry version before the cluster
	// switches to it. Until then, members can be downgraded.
	VersionDelay time.Duration
	Limits
}

// DefaultTuning returns values for nodes on a local network.
func DefaultTuning() Tuning {
	return Tuning{
		ElectionTimeout: peer.DefaultTimeout, MinSilence: 300 * time.Millisecond, Tick: time.Second,
		SnapshotBytes: 64 << 20, SnapshotInterval: 30 * time.Second,
		TrailingBytes: 64 << 20, VersionDelay: time.Minute, Limits: DefaultLimits(),
	}
}

// WithElectionTimeout returns t with another election timeout, and MinSilence scaled in proportion.
func (t Tuning) WithElectionTimeout(timeout time.Duration) Tuning {
	t.MinSilence = time.Duration(float64(t.MinSilence) * (float64(timeout) / float64(t.ElectionTimeout)))
	t.ElectionTimeout = timeout
	return t
}

// stopWait is the minimum time that Close gives raft to finish pending requests.
const stopWait = 2 * time.Second

// Node is one node of the raft group. All methods are safe for concurrent use.
type Node struct {
	cfg    Config
	raft   *raftcompat.Node
	stores timedStores
	queue  *proposalQueue
	waits  *waitQueues
	// load and retries are for admit.
	load    *renewalLoad
	retries retrySchedule
	// carryOver holds planned items that did not fit into the previous entry. Only batchLoop uses
	// it.
	carryOver []*item
	// lastBatchSize is the number of items in the latest entry, proposedAt its time. Only batchLoop
	// uses them.
	lastBatchSize int
	proposedAt    time.Time
	// inFlight counts entries with unresolved futures. entryDone wakes batchLoop when one is
	// written or resolved.
	inFlight  atomic.Int32
	entryDone chan struct{}
	reads     *pendingReads
	// paused keeps batchLoop from proposing while the leadership is being transferred.
	paused atomic.Bool
	// disputed is the index given to SetDisputed.
	disputed atomic.Uint64

	detector   *failover.Detector
	quorumLost atomic.Pointer[chan struct{}] // see quorumLoop
	// These time the writes to the stores, the batches of the state machine, raft's main loop, and
	// the entries that this node proposes.
	writes, applies, mainLoop, commits stopwatch
	commitWait                         commitWait

	// started is closed once the field raft is set. raft's goroutines start before that.
	started chan struct{}

	// changing is a semaphore that serializes membership changes.
	changing chan struct{}

	ctx     context.Context
	stop    context.CancelFunc
	joined  sync.WaitGroup
	futures sync.WaitGroup // goroutines that wait for raft's futures; see await

	// leadership is the term that this node has opened as the leader; nil if none.
	leadership atomic.Pointer[leadership]
	// reopenTerm makes leadershipLoop check whether the term must be opened.
	reopenTerm chan struct{}
	// leadershipChanged signals batchLoop that leadership has changed.
	leadershipChanged chan struct{}
	// clockAdvanced signals retireLoop that a test clock has moved.
	clockAdvanced chan struct{}
	// entries numbers the proposed entries.
	entries atomic.Uint64

	closing sync.Once
}

// Open starts the node. If it fails, it closes the transport.
func Open(cfg Config) (*Node, error) {
	n := &Node{
		cfg: cfg, queue: newProposalQueue(cfg.Tuning.QueueBytes), reads: newPendingReads(), load: newRenewalLoad(cfg.Tuning.RenewalLoad),
		reopenTerm: make(chan struct{}, 1), leadershipChanged: make(chan struct{}, 1), entryDone: make(chan struct{}, 1), clockAdvanced: make(chan struct{}, 1),
		changing: make(chan struct{}, 1), started: make(chan struct{}),
	}
	n.ctx, n.stop = context.WithCancel(context.Background())
	n.waits = newWaitQueues(n.ctx, n.queue, cfg.Metrics)
	n.waits.now, n.waits.clusterNow = cfg.Clock.Monotonic, n.Reading
	n.quorumLost.Store(new(make(chan struct{})))
	n.detector = n.newFailureDetector()
	if err := n.startRaft(); err != nil {
		n.stop()
		return nil, err
	}
	cfg.Metrics.registerGauges(n)
	n.joined.Go(n.leadershipLoop)
	n.joined.Go(n.batchLoop)
	n.joined.Go(n.waitLoop)
	n.joined.Go(n.tickLoop)
	n.joined.Go(n.snapshotLoop)
	n.joined.Go(n.retireLoop)
	n.joined.Go(n.maintenanceLoop)
	n.joined.Go(n.confirmLoop)
	if cfg.Members != nil {
		n.joined.Go(n.membersLoop)
	}
	n.joined.Go(n.watchMainLoop)
	n.joined.Go(n.handoffLoop)
	n.joined.Go(n.quorumLoop)
	n.joined.Go(func() { n.detector.Run(n.ctx) })
	return n, nil
}

// Close stops the node and returns when its goroutines have ended. A leader first finishes the
// pending requests and transfers the leadership. It is idempotent.
func (n *Node) Close() error {
	var err error
	n.closing.Do(func() {
		n.drain()
		n.transferLeadership()
		n.stop()
		n.joined.Wait()
		n.waitFutures()
		err = n.raft.Shutdown().Error()
		n.cfg.Metrics.unregisterGauges()
	})
	return err
}

// drain closes the queue to new requests and waits until all earlier ones have an outcome. It
// queues a last tick for that: when the tick is done, so is everything before it.
func (n *Node) drain() {
	ctx, cancel := context.WithTimeout(n.ctx, max(stopWait, n.roundTimeout()))
	defer cancel()
	n.waits.close(fmt.Errorf("this node is stopping: %w", lease.ErrUnavailable))
	last := newCall(ctx, [][]byte{nil})
	last.priority = priorityLast
	if n.queue.add(last) != nil || n.raft.State() != raft.Leader {
		return
	}
	select {
	case <-last.done:
	case <-*n.quorumLost.Load():
	case <-ctx.Done():
	}
}

// transferLeadership transfers the leadership if this node is the leader and not the only
// member.
func (n *Node) transferLeadership() {
	if n.raft.State() != raft.Leader || len(n.Members()) == 1 {
		return
	}
	if err := n.transferTo(n.ctx, n.bestFollower()); err != nil {
		n.cfg.Logger.Warn("leadership transfer failed; the remaining nodes will hold an election", "error", err)
	}
}

// errNoResponse means that a raft future was not resolved in time.
var errNoResponse = errors.New("no response from raft")

// await waits for a future until ctx is done. It needs a goroutine because futures cannot be
// canceled and may never resolve (RW12).
func (n *Node) await(ctx context.Context, future raft.Future) error {
	result := make(chan error, 1)
	n.futures.Go(func() { result <- future.Error() })
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return fmt.Errorf("%w: %w", errNoResponse, context.Cause(ctx))
	}
}

// waitFutures waits for all pending futures. A leader without a quorum resolves them when it steps
// down, after the election timeout at the latest.
func (n *Node) waitFutures() {
	done := make(chan struct{})
	go func() {
		n.futures.Wait()
		close(done)
	}()
	select {
	case <-done:
	case <-time.After(n.cfg.Tuning.ElectionTimeout + stopWait):
		n.cfg.Logger.Warn("raft futures still pending at shutdown")
	}
}

// abstains reports whether this node must not campaign now.
func (n *Node) abstains() bool {
	<-n.started
	return n.cfg.Abstain() || n.cfg.Committed != nil && n.raft.LastIndex() < n.cfg.Committed()
}

// Elected reports whether this node is raft's leader, even if it has not opened its term yet.
func (n *Node) Elected() bool { return n.raft.State() == raft.Leader }

// IsLeader reports whether this node is the leader and has opened its term, so that it can serve
// mutations and reads. Another node may have been elected since: see [Node.ConfirmLeadership].
func (n *Node) IsLeader() bool { return n.current() != nil }

// current returns the leadership of raft's current term, or nil if this node is not the leader or
// has not opened the term.
func (n *Node) current() *leadership {
	l := n.leadership.Load()
	if l == nil || n.raft.State() != raft.Leader || n.raft.CurrentTerm() != l.term {
		return nil
	}
	return l
}

// Reading returns the leader's reading of the cluster clock, and false if this node is not the
// leader.
func (n *Node) Reading() (lease.Instant, bool) {
	l := n.current()
	if l == nil {
		return 0, false
	}
	return l.reading(n.cfg.Clock.Monotonic()), true
}

// Leader returns the raft ID of the leader that this node knows, or "" if it knows none.
func (n *Node) Leader() string {
	_, id := n.raft.LeaderWithID()
	return string(id)
}

// Term returns raft's current term.
func (n *Node) Term() uint64 { return n.raft.CurrentTerm() }

// ConfiguredMember is a member of the latest configuration.
type ConfiguredMember struct {
	ID    string
	Addr  string
	Voter bool
}

// Members returns the members of the latest configuration, committed or not.
func (n *Node) Members() []ConfiguredMember {
	future := n.raft.GetConfiguration()
	if future.Error() != nil {
		return nil
	}
	var members []ConfiguredMember
	for _, s := range future.Configuration().Servers {
		members = append(members, ConfiguredMember{ID: string(s.ID), Addr: string(s.Address), Voter: s.Suffrage == raft.Voter})
	}
	return members
}
