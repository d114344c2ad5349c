package raftnet

import (
	"time"

	"github.com/leasenode/leasenode/fsm"
)

// Limits are the sizes, counts and intervals at which a node switches to another code path, besides
// those of snapshots in [Tuning]. All but LogRatio must be positive. Nodes may use different
// values. The simulation draws tiny ones to reach rare paths.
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
	// RenewalLoad is the share of the leader's capacity that renewals may use before it rejects new
	// leases. The rest is headroom for snapshots and failovers.
	RenewalLoad float64
	// PromotionLag is how many entries a learner may lag behind the leader when it is promoted.
	PromotionLag uint64
	// MaintenanceInterval is the shortest interval at which a node checks and compacts its state
	// file.
	MaintenanceInterval time.Duration
	// RetireInterval is how often a leader checks whether it has to retire keys.
	RetireInterval time.Duration
	// It retires at most RetireKeys keys at a time, and examines RetireExamined between pauses.
	// To keep up, it must retire more keys per commit than all clients together create.
	RetireKeys, RetireExamined int
}

// DefaultLimits returns the limits of a production node.
func DefaultLimits() Limits {
	return Limits{
		AppendEntries: 64, AppendBytes: 4 << 20, CacheEntries: 256, CacheBytes: 8 << 20, LogRatio: 1,
		BatchBytes: fsm.MaxEntryBytes, QueueBytes: 64 << 20, RenewalLoad: 0.55, PromotionLag: 1000,
		MaintenanceInterval: time.Minute, RetireInterval: 5 * time.Second, RetireKeys: 4096, RetireExamined: 32768,
	}
}
