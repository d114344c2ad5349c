package raftnet

import (
	"context"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/consensus/peer"
	"github.com/leasenode/leasenode/internal/protocol"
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
	// EpochFloor and AwaitRestore are the options of "leasenode init": all epochs start above EpochFloor, and
	// AwaitRestore rejects acquires until a backup is restored. Only the first leader uses them.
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
	// Priority is from 0 to 100. A leader hands over to a voter with a higher one, once that has been healthy for 10 s,
	// or for longer after handovers that did not last. Elections disregard it.
	Priority int
	// KeyQuotas returns the limits on the number of keys under each prefix. The leader retires (deletes) idle
	// keys before a limit is reached. May be nil.
	KeyQuotas func() []protocol.PrefixQuota
	// Committed returns an index that another member knows to be committed. The node does not campaign while
	// its log ends before that index. Raft normally denies such a node the votes, but not if a quorum was
	// restored from old copies of their disks. It must not block. May be nil.
	Committed func() uint64
	// OnFailure is called when a snapshot from the leader was stored but cannot be restored. The node
	// must then be closed, and can be restarted. It must not block.
	OnFailure func(error)
	Clock     lease.Clock
	// Yield waits for a CPU as a renewal that arrives now would; nil for runtime.Gosched. The leader times it, to tell
	// whether it is overloaded.
	Yield func()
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

// Transport carries raft's RPCs. [peer.NewTransport] creates the production transport; the
// simulation supplies its own.
type Transport = raftcompat.Transport

// LogStore is raft's log, with a method that lets a leader replicate entries while it writes them.
type LogStore = raftcompat.LogStore

// Stores are raft's durable stores.
type Stores struct {
	Logs      LogStore
	Stable    raft.StableStore
	Snapshots raft.SnapshotStore
	// SnapshotBytes returns the size of the newest snapshot, or 0 if there is none. It is nil if
	// the store does not know sizes.
	SnapshotBytes func() uint64
	// EntryVersion is the highest version that the snapshots may have; 0 means [fsm.EntryVersion].
	EntryVersion uint64
}

// Tuning holds the timeouts of consensus, and the limits of the log. Safety depends on none of them.
type Tuning struct {
	// ElectionTimeout is how long raft lets a follower wait for its leader, a candidate for votes, and a leader
	// for a quorum. The failure detector (package failover) normally acts much sooner. A voter writes twice to
	// its disk, so the timeout must exceed twice the slowest write plus a round trip.
	ElectionTimeout time.Duration
	// MinSilence is the shortest time for which a leader must miss pings to be replaced. The failure detector
	// waits longer if all links are slow, or if several leaders in a row have failed.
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
		ElectionTimeout:  peer.DefaultTimeout,
		MinSilence:       300 * time.Millisecond,
		Tick:             time.Second,
		SnapshotBytes:    64 << 20,
		SnapshotInterval: 30 * time.Second,
		TrailingBytes:    64 << 20,
		VersionDelay:     time.Minute,
		Limits:           DefaultLimits(),
	}
}

// WithElectionTimeout returns t with another election timeout, and MinSilence scaled in proportion.
func (t Tuning) WithElectionTimeout(timeout time.Duration) Tuning {
	t.MinSilence = time.Duration(float64(t.MinSilence) * (float64(timeout) / float64(t.ElectionTimeout)))
	t.ElectionTimeout = timeout
	return t
}

// Limits are the sizes, counts and intervals that limit a node's work. All but LogRatio must be positive. Nodes
// may use different values. The simulation chooses tiny ones, to exercise the code that runs when a limit is
// reached.
type Limits struct {
	// AppendEntries is how many entries raft reads at a time for a lagging follower, and how many
	// it applies at a time: at most 1024.
	AppendEntries int
	// AppendBytes limits the entries of one AppendEntries request, unless a single entry is larger.
	AppendBytes uint64
	// CacheEntries and CacheBytes limit the entries that are kept in memory for followers and for
	// the state machine.
	CacheEntries int
	CacheBytes   uint64
	// LogRatio raises SnapshotBytes and TrailingBytes of [Tuning] to at least that multiple of the
	// newest snapshot's size.
	LogRatio float64
	// BatchBytes limits the mutations of one entry, unless a single mutation is larger: at most
	// [fsm.MaxEntryBytes].
	BatchBytes int
	// QueueBytes limits the mutations that wait to be proposed.
	QueueBytes int
	// RenewalLoad is the fraction of the time for which renewals may make the leader late before it rejects new
	// leases.
	RenewalLoad float64
	// PromotionLag is how many entries a learner may lag behind the leader when it is promoted.
	PromotionLag uint64
	// MaintenanceInterval is the shortest interval at which a node checks its state file.
	MaintenanceInterval time.Duration
	// RetireInterval is how often a leader checks whether it has to retire keys.
	RetireInterval time.Duration
	// RetireKeys is the most keys that the leader retires with one proposal. To keep up, it must exceed the
	// number that all clients together create per commit. RetireExamined is how many keys the search for idle
	// ones examines between two pauses.
	RetireKeys, RetireExamined int
}

// DefaultLimits returns the limits of a production node.
func DefaultLimits() Limits {
	return Limits{
		AppendEntries:       64,
		AppendBytes:         4 << 20,
		CacheEntries:        256,
		CacheBytes:          8 << 20,
		LogRatio:            1,
		BatchBytes:          fsm.MaxEntryBytes,
		QueueBytes:          64 << 20,
		RenewalLoad:         0.15,
		PromotionLag:        1000,
		MaintenanceInterval: time.Minute,
		RetireInterval:      5 * time.Second,
		RetireKeys:          4096,
		RetireExamined:      32768,
	}
}

func (c *Config) raftConfig() *raft.Config {
	conf := raft.DefaultConfig()
	conf.LocalID = raft.ServerID(c.ID)
	conf.Logger = c.Logger.Named("raft")
	conf.HeartbeatTimeout = c.Tuning.ElectionTimeout
	conf.ElectionTimeout = c.Tuning.ElectionTimeout
	conf.LeaderLeaseTimeout = c.Tuning.ElectionTimeout
	conf.MaxAppendEntries = c.Tuning.AppendEntries
	conf.BatchApplyCh = true
	conf.SnapshotThreshold = noAutomaticSnapshots
	conf.SnapshotInterval = c.Tuning.SnapshotInterval
	conf.ShutdownOnRemove = false // the node exits once its removal is known to be committed
	return conf
}
