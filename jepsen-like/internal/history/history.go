// Package history records a chaos or simulation run: client operations, holders' local views,
// writes to the fenced resource, faults, and the cluster's final state. The checkers read only a
// [Run], so a saved run can be checked again.
//
// Unless noted, times are on the harness clock: the monotonic time since the run started.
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

// Leases maps the keys of the user's service to their lease keys, or to "" if unknown.
func (run *Run) Leases() map[string]string {
	leases := map[string]string{}
	for _, r := range run.Requests {
		if leases[r.Key] == "" {
			leases[r.Key] = r.Lease
		}
	}
	return leases
}

// Replica returns the replica that uses an owner name, or else the name.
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
	// Options holds the run's settings by name.
	Options map[string]string `json:"options,omitempty"`
}

// Outcome is how an operation ended for its client.
type Outcome string

// The outcomes. OK, Held and Lost come with a record.
const (
	OK          Outcome = "ok"
	Held        Outcome = "held"
	Lost        Outcome = "lost"
	Unavailable Outcome = "unavailable" // definitely not applied
	Unknown     Outcome = "unknown"     // may be applied at any later time
	Invalid     Outcome = "invalid"     // rejected before reaching the log
	Exhausted   Outcome = "exhausted"
	// InUse rejects a retire because the key has a forgotten floor or waiters. It changes nothing.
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
	Forget   Kind = "forget"
	Get      Kind = "get"
	GetStale Kind = "get-stale"

	// Admin operations. Evict lets a lease expire; EvictNow ends it immediately. Retire rejects a
	// key with a forgotten floor; RetireWithFloor does not.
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

// Op is one client operation, from call to return. Either all mutations of a key must be recorded
// or, for holders' keys, only the admin operations.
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
	// Remaining comes from the result or rejection.
	Remaining time.Duration `json:"remaining,omitempty"`
	Changed   bool          `json:"changed,omitempty"`
	Error     string        `json:"error,omitempty"`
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

// ValueFormat is how the service sees a [Request.Value].
const ValueFormat = "chaos%06d"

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

// RoundInterval is the length of a round of writes. A holder's progress is counted in rounds, so
// that a batch counts once.
const RoundInterval = 100 * time.Millisecond

// Write is one attempt to write to the fenced resource of a key.
type Write struct {
	// Seq is the order in which the resource decided the attempts on one key.
	Seq      int           `json:"seq"`
	Holder   string        `json:"holder"`
	Key      string        `json:"key"`
	Token    uint64        `json:"token"`
	At       time.Duration `json:"at"`
	Accepted bool          `json:"accepted"`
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
	What string        `json:"what"` // started, killed, stopped, continued, exited, snapshot taken, snapshot received
	At   time.Duration `json:"at"`
	// Detail is the exit code and last log line for "exited", or the failpoint for "killed".
	Detail string `json:"detail,omitempty"`
}

// The events of owner faults.
const (
	NoTakeover = "no takeover" // Detail has the reason
	OwnsAs     = "owns as"     // Detail is an owner name of the replica
	Untested   = "untested"    // Detail says which fault had no effect
	NoEffect   = "no effect"   // like Untested, but the run is inconclusive
)

// Canary is the Node of the events of the workload that observes a slow cluster.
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

// Recovery records when a node had served a linearizable read and a write after a phase's faults
// healed. Served is negative after a timeout.
type Recovery struct {
	Node   string        `json:"node"`
	Healed time.Duration `json:"healed"`
	Served time.Duration `json:"served"`
}
