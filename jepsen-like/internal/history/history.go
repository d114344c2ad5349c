// Package history records a chaos or simulation run: client operations, holders' local views,
// writes to the fenced resource, faults, and the cluster's final state. The checkers read only a
// [Run], so a saved run can be checked again.
//
// Unless noted, times are on the harness clock: the monotonic time since the run started.
//
// A run has these participants:
//
//   - Clients send random operations to the cluster. Each is recorded as an [Op].
//   - Holders use the holder library. Their requests are not recorded, but they report when they believe that
//     they own a key ([LocalView]), and each [Write] to the fenced resource, a stand-in for a database that
//     rejects outdated epochs.
//   - Watchers subscribe to all changes, and record them as [Watched] entries.
//   - If a user's service is tested, the harness sends it appends and reads, each a [Request].
//
// Faults come in phases. After each phase, all faults are healed, and the harness measures a [Recovery] for
// each node.
package history

import (
	"time"

	"github.com/leasenode/leasenode/lease"
)

// Run is the complete history of a run.
type Run struct {
	Info       Info
	Ops        []Op
	LocalViews []LocalView
	Writes     []Write
	Faults     []Fault
	Events     []NodeEvent
	// Stored is the cluster's own history at the end of the run, in log order.
	Stored []lease.HistoryEntry
	// Records holds the final records.
	Records []lease.Record
	// Digests holds all state digests that nodes reported.
	Digests []Digest
	// Recoveries holds each node's recovery time after each phase.
	Recoveries []Recovery
	// Watched holds what the watchers received, in order for each watcher.
	Watched []Watched
	// Requests holds the requests to the user's service.
	Requests []Request
}

// Leases maps each key of the user's service, such as "acme", to the key of the lease that protects it, such as
// "notes/acme", or to "" if that is unknown.
func (run *Run) Leases() map[string]string {
	leases := map[string]string{}
	for _, r := range run.Requests {
		if leases[r.Key] == "" {
			leases[r.Key] = r.Lease
		}
	}
	return leases
}

// Succeeded counts the successful operations of one kind.
func (run *Run) Succeeded(kind Kind) int {
	n := 0
	for _, op := range run.Ops {
		if op.Kind == kind && op.Outcome == OK {
			n++
		}
	}
	return n
}

// Replica returns the harness's name for the replica that acquires leases as owner. If none is known, it
// returns owner.
func (run *Run) Replica(owner string) string {
	for _, e := range run.Events {
		if e.What == OwnsAs && e.Detail == owner {
			return e.Node
		}
	}
	return owner
}

// Info is a run's metadata.
type Info struct {
	// Name is a short title, such as "chaos" or "simulation".
	Name string `json:"name,omitempty"`
	// Seed determines the faults and the workload.
	Seed int64 `json:"seed,omitempty"`
	// Nodes are the names of all nodes.
	Nodes []string `json:"nodes,omitempty"`
	// Began is the wall time at harness time 0.
	Began time.Time `json:"began,omitzero"`
	// Length is the run's duration, or 0 if unknown.
	Length time.Duration `json:"length,omitempty"`
	// FinalRead is when the read of the final records began, or 0 if nothing changed after that.
	FinalRead time.Duration `json:"final_read,omitempty"`
	// Options holds the run's settings by name.
	Options map[string]string `json:"options,omitempty"`
}

// Outcome is how an operation ended for its client.
type Outcome string

// The outcomes. OK, Held and Lost come with a record.
const (
	OK          Outcome = "ok"
	Held        Outcome = "held"        // rejected: the key has a live lease
	Lost        Outcome = "lost"        // rejected: the caller's lease has ended or was evicted
	Unavailable Outcome = "unavailable" // definitely not applied
	Unknown     Outcome = "unknown"     // may be applied at any later time
	Invalid     Outcome = "invalid"     // rejected before reaching the log
	Exhausted   Outcome = "exhausted"   // rejected: a limit was reached
	// InUse rejects a retire, because the key has a floor (see Forget) or clients are waiting for it.
	InUse Outcome = "in-use"
)

// Outcomes returns all outcomes.
func Outcomes() []Outcome {
	return []Outcome{OK, Held, Lost, InUse, Unavailable, Unknown, Exhausted, Invalid}
}

// Kind is the type of an operation.
type Kind string

// The kinds. GetStale is a read that need not be linearizable.
const (
	Acquire  Kind = "acquire"
	Renew    Kind = "renew"
	Release  Kind = "release"
	Forget   Kind = "forget" // declares the key's data erased, by raising its "floor" to the current epoch
	Get      Kind = "get"
	GetStale Kind = "get-stale"

	// Admin operations. Evict forbids renewals, so that a lease expires; EvictNow ends it immediately. Retire
	// deletes the record of a free key, unless it has a floor; RetireWithFloor deletes it even then.
	Evict           Kind = "evict"
	EvictNow        Kind = "evict-now"
	Retire          Kind = "retire"
	RetireWithFloor Kind = "retire-with-floor"
)

// Kinds returns all kinds.
func Kinds() []Kind {
	return []Kind{Acquire, Renew, Release, Forget, Evict, EvictNow, Retire, RetireWithFloor, Get, GetStale}
}

// Op returns the corresponding store operation, or 0 for a read.
func (k Kind) Op() lease.Op {
	switch k {
	case Acquire:
		return lease.OpAcquire
	case Renew:
		return lease.OpRenew
	case Release:
		return lease.OpRelease
	case Forget:
		return lease.OpForget
	case Evict, EvictNow:
		return lease.OpEvict
	case Retire, RetireWithFloor:
		return lease.OpRetire
	default:
		return 0
	}
}

// IsAdmin reports whether k is an admin operation.
func (k Kind) IsAdmin() bool { return k.Op() == lease.OpEvict || k.Op() == lease.OpRetire }

// Op is one client operation, from call to return.
//
// A key is used either by clients or by holders. For a clients' key, every mutation must be recorded as an Op. For a
// holders' key, only the admin operations are.
type Op struct {
	// ID is unique within the run.
	ID int `json:"id"`
	// Client is the caller. Each client has one operation in flight at a time.
	Client string `json:"client"`
	// Node is the node that was called, or "" if the client chose.
	Node string `json:"node,omitempty"`

	Kind      Kind          `json:"kind"`
	Key       string        `json:"key"`
	Owner     string        `json:"owner,omitempty"`
	Epoch     uint64        `json:"epoch,omitempty"` // for renew, release, forget and evict
	TTL       time.Duration `json:"ttl,omitempty"`
	RequestID string        `json:"request_id,omitempty"`
	// Attempts is how often the request was sent, or 0 if the client retried internally. An attempt
	// without a response may be applied at any time after Call.
	Attempts int `json:"attempts,omitempty"`

	// Call is when the request was sent. Return is when the response arrived or the client gave up.
	Call   time.Duration `json:"call"`
	Return time.Duration `json:"return"`

	Outcome Outcome `json:"outcome"`
	// Record comes from the result or rejection, if any.
	Record lease.Record `json:"record"`
	// Now is the result's cluster clock, with millisecond precision. It is 0 for a rejection.
	Now lease.Instant `json:"now,omitempty"`
	// Remaining is the time left on the lease, according to the result or rejection.
	Remaining time.Duration `json:"remaining,omitempty"`
	// Changed is false for a success that left the record as it was, such as a repeated release.
	Changed bool   `json:"changed,omitempty"`
	Error   string `json:"error,omitempty"`
}

// Request appends a value to a key of the user's service, or reads the key's values.
type Request struct {
	Replica string `json:"replica"`
	Key     string `json:"key"`
	// Lease is the lease key behind Key, if it is known.
	Lease string `json:"lease,omitempty"`
	// Value is unique in the run, or 0 for a read, which returns Values.
	Value  int           `json:"value,omitempty"`
	Values []int         `json:"values,omitempty"`
	Call   time.Duration `json:"call"`
	Return time.Duration `json:"return"`
	// Outcome is OK, Unavailable or Unknown.
	Outcome Outcome `json:"outcome"`
	Error   string  `json:"error,omitempty"`
}

const (
	// ValueFormat is how the service sees a [Request.Value]: 42 is "chaos000000042". The harness searches responses of
	// any format for such values. The fixed width tells it where one ends, even if another digit follows.
	ValueFormat = "chaos%09d"
	// ValuePattern is a regular expression that matches such a value, and captures its number.
	ValuePattern = `chaos(\d{9})`
)

// LocalView is an interval during which a holder considered its lease valid. It ends at the
// holder's deadline, or when it released the lease or was fenced. Local views of one grant may
// overlap.
type LocalView struct {
	Holder string        `json:"holder"`
	Key    string        `json:"key"`
	Epoch  uint64        `json:"epoch"`
	From   time.Duration `json:"from"`
	Until  time.Duration `json:"until"`
	// Released is set if the view ended because the holder gave up a valid lease.
	Released bool `json:"released,omitempty"`
}

// RoundInterval groups a holder's writes into rounds: those within this time count as one. The harness measures
// progress in rounds, so that one batch of many writes does not look like continued work.
const RoundInterval = 100 * time.Millisecond

// Write is one attempt to write to the fenced resource of a key.
type Write struct {
	// Seq is the order in which the resource decided the attempts on one key.
	Seq      int           `json:"seq"`
	Holder   string        `json:"holder"`
	Key      string        `json:"key"`
	Token    uint64        `json:"token"` // the epoch of the holder's lease
	At       time.Duration `json:"at"`
	Accepted bool          `json:"accepted"`
	// EpochOnly is set if the holder reported only Token. Seq and Accepted are then unknown, and At is when the report
	// arrived, which can be long after the write.
	EpochOnly bool `json:"epoch_only,omitempty"`
}

// Fault is an injected fault and its interval.
type Fault struct {
	Kind    string        `json:"kind"`
	Targets []string      `json:"targets,omitempty"`
	Detail  string        `json:"detail,omitempty"`
	From    time.Duration `json:"from"`
	Until   time.Duration `json:"until"`
}

// NodeEvent is a lifecycle event of a node or holder process.
type NodeEvent struct {
	Node string        `json:"node"`
	What string        `json:"what"` // started, killed, stopped, continued, exited, or one of the constants below
	At   time.Duration `json:"at"`
	// Detail is the exit code and last log line for "exited", or the failpoint for "killed".
	Detail string `json:"detail,omitempty"`
}

// StoppedByHarness is the [NodeEvent.Detail] of the exit of a holder that did not exit by itself.
const StoppedByHarness = "stopped by the harness"

// Values of [NodeEvent.What] that come from a node's log. Leadership also ends when the node exits or is killed.
const (
	BecameLeader      = "became leader" // Detail has the term
	LostLeadership    = "lost leadership"
	SnapshotTaken     = "snapshot taken"
	SnapshotInstalled = "snapshot installed" // from the leader
)

// NoSnapshotTransfer is the [NodeEvent.What] of a follower that the harness could not make install a snapshot. Detail
// has the reason.
const NoSnapshotTransfer = "no snapshot transfer"

// Values of [NodeEvent.What] for owner faults, which disable the owner of a key so that another must take over.
const (
	NoTakeover = "no takeover" // Detail has the reason
	OwnsAs     = "owns as"     // Detail is an owner name of the replica
	Untested   = "untested"    // Detail says which fault had no effect
	NoEffect   = "no effect"   // like Untested, but the run is inconclusive

	Contained    = "contained"     // the service has recovered during a fault of this replica; Detail says how soon
	NotContained = "not contained" // it has not, or the replica has not returned; Detail has the failure
)

// Canary is the [NodeEvent.Node] of the canary, a workload that holds leases while the cluster is merely slow,
// and reports any disruption.
const Canary = "canary"

// The events of [Canary].
const (
	CanaryFenced   = "fenced"
	CanaryFailed   = "request failed"
	CanaryElection = "election" // one for each new term
	CanaryFinished = "finished" // until then, there were only tolerable delays
)

// Digest is the hash of a node's state at a log index.
type Digest struct {
	Node  string `json:"node"`
	Index uint64 `json:"index"`
	Sum   string `json:"sum"`
}

// Recovery records how soon a node worked again after a phase. Healed is when the faults ended. Served is when the node
// had served both a linearizable read and a write, or negative if it did not in time.
type Recovery struct {
	Node   string        `json:"node"`
	Healed time.Duration `json:"healed"`
	Served time.Duration `json:"served"`
}
