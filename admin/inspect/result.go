package inspect

import (
	"slices"
	"time"
)

// Kinds of problems.
const (
	// Corrupt means that data fails its checksum, is missing, or violates an invariant.
	Corrupt = "corrupt"
	// Diverged means that nodes contradict each other.
	Diverged = "diverged"
	// Unsupported means that another version wrote the data, so this one cannot verify it.
	Unsupported = "unsupported"
)

// Parts of a data directory that can have a problem.
const (
	PartIdentity = "identity"
	PartLog      = "log"
	PartSnapshot = "snapshot"
	PartState    = "state"
)

// Result is the report of [Dirs]. Its JSON encoding is a stable interface for scripts.
type Result struct {
	OK         bool         `json:"ok"`
	Nodes      []NodeReport `json:"nodes"`
	Comparison *Comparison  `json:"comparison"` // nil for a single node
	Problems   []Problem    `json:"problems"`
}

// HasCorruption reports whether there is a problem of any kind other than [Unsupported].
func (r Result) HasCorruption() bool {
	return slices.ContainsFunc(r.Problems, func(p Problem) bool { return p.Kind != Unsupported })
}

// NodeReport describes one data directory. Missing or unreadable parts are nil.
type NodeReport struct {
	Dir                 string           `json:"dir"`
	ID                  string           `json:"id"`
	Identity            *IdentityReport  `json:"identity"`
	Vote                *Vote            `json:"vote"`
	Log                 *LogReport       `json:"log"`
	Snapshots           []SnapshotReport `json:"snapshots"`
	UnfinishedSnapshots []string         `json:"unfinished_snapshots"`
	State               *StateReport     `json:"state"`
}

// IdentityReport describes a node's identity file.
//
// Incarnation is a unique ID that a data directory gets when it is created. StartCount is how often a node has
// started in it.
type IdentityReport struct {
	Incarnation    string          `json:"incarnation"`
	StartCount     uint64          `json:"start_count"`
	ClusterID      string          `json:"cluster_id"` // empty before bootstrap
	InitialMembers []InitialMember `json:"initial_members"`
	SeenPeers      []SeenPeer      `json:"seen_peers"`
}

// InitialMember is a node that the cluster was bootstrapped with.
type InitialMember struct {
	ID          string `json:"id"`
	PeerAddr    string `json:"peer_addr"`
	Incarnation string `json:"incarnation"`
}

// SeenPeer is a peer that has connected, with its last known start count.
type SeenPeer struct {
	ID         string `json:"id"`
	StartCount uint64 `json:"start_count"`
}

// Vote is a node's term and its last vote.
type Vote struct {
	Term        uint64 `json:"term"`
	VotedInTerm uint64 `json:"voted_in_term"`
	VotedFor    string `json:"voted_for"`
}

// LogReport is the range of a node's log, 0 to 0 if it is empty.
type LogReport struct {
	FirstIndex uint64 `json:"first_index"`
	LastIndex  uint64 `json:"last_index"`
	// VerifiedIndex is the last entry before the first corrupt one, or LastIndex if the log is
	// intact.
	VerifiedIndex uint64 `json:"verified_index"`
	OK            bool   `json:"ok"`
}

// SnapshotReport is one of a node's snapshots.
type SnapshotReport struct {
	Name    string    `json:"name"`
	Index   uint64    `json:"index"`
	Term    uint64    `json:"term"`
	Bytes   int64     `json:"bytes"`
	Created time.Time `json:"created"`
	Usable  bool      `json:"usable"`
}

// StateReport describes the state that the node would rebuild at startup.
type StateReport struct {
	// SnapshotIndex is the index of the snapshot, 0 if the state is from the log alone.
	SnapshotIndex uint64 `json:"snapshot_index"`
	// AppliedIndex is the index of the last log entry in the state.
	AppliedIndex uint64 `json:"applied_index"`
	// Complete is true if the whole log was applied.
	Complete     bool   `json:"complete"`
	Keys         uint64 `json:"keys"`
	Held         uint64 `json:"held"`
	Sessions     uint64 `json:"sessions"`
	HighestEpoch uint64 `json:"highest_epoch"`
	// BaseEpoch is the epoch above which new keys start.
	BaseEpoch uint64 `json:"base_epoch"`
	// NowMS is the cluster clock, in milliseconds.
	NowMS int64 `json:"now_ms"`
	// DigestIndex is the entry at which Digest was computed. It is below AppliedIndex if the log ends with
	// entries that raft does not pass to the state machine.
	DigestIndex uint64 `json:"digest_index"`
	Digest      string `json:"digest"`
}

// Comparison is the result of comparing the states of several nodes.
type Comparison struct {
	// Index is the latest log entry that all compared nodes have.
	Index       uint64            `json:"index"`
	DigestIndex uint64            `json:"digest_index"`
	Digests     map[string]string `json:"digests"`
	// Diverged lists the nodes whose digest is not the most common one, or all nodes on a tie.
	Diverged    []string      `json:"diverged"`
	NotCompared []NotCompared `json:"not_compared"`
}

// NotCompared is a node that could not be compared with the others.
type NotCompared struct {
	ID     string `json:"id"`
	Reason string `json:"reason"`
}

// Problem is one failed check of a data directory.
type Problem struct {
	Kind string `json:"kind"`
	Dir  string `json:"dir"`
	Part string `json:"part"`
	// File, Location and Index locate the problem. They are zero if unknown.
	File     string `json:"file"`
	Location string `json:"location"`
	Index    uint64 `json:"index"`
	Message  string `json:"message"`
}

func resultOf(nodes []*dataDir, c *comparison) Result {
	result := Result{Nodes: []NodeReport{}, Comparison: c.result(), Problems: []Problem{}}
	for _, n := range nodes {
		result.Nodes = append(result.Nodes, n.report)
		result.Problems = append(result.Problems, n.problems...)
	}
	result.OK = len(result.Problems) == 0
	return result
}
