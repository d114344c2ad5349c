package inspect

import (
	"slices"
	"time"
)

// Kinds of problems.
const (
	// Corrupt: data is not what was written, is missing, or violates an invariant.
	Corrupt = "damaged"
	// Differs: nodes contradict each other.
	Differs = "differs"
	// Newer: a newer program has written it, and this one cannot verify it.
	Newer = "newer"
)

// Parts of a data directory that can have a problem.
const (
	PartIdentity = "identity"
	PartLog      = "log"
	PartSnapshot = "snapshot"
	PartState    = "state"
)

// Result is what [Dirs] found. Scripts rely on its JSON, and on that of its fields.
type Result struct {
	OK         bool         `json:"ok"`
	Nodes      []NodeReport `json:"nodes"`
	Comparison *Comparison  `json:"comparison"` // nil for a single node
	Problems   []Problem    `json:"problems"`
}

// HasCorruption reports whether there is a problem other than data that needs a newer program.
func (r Result) HasCorruption() bool {
	return slices.ContainsFunc(r.Problems, func(p Problem) bool { return p.Kind != Newer })
}

// NodeReport is one data directory. Parts that it does not have, or that cannot be read, are nil.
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

// IdentityReport is a node's identity file.
type IdentityReport struct {
	Incarnation string     `json:"incarnation"`
	Starts      uint64     `json:"starts"`
	ClusterID   string     `json:"cluster_id"` // "" before the founding
	Founders    []Founder  `json:"founders"`
	Seen        []SeenPeer `json:"seen"`
}

// Founder is a node that the cluster was founded with.
type Founder struct {
	ID          string `json:"id"`
	PeerAddr    string `json:"peer_addr"`
	Incarnation string `json:"incarnation"`
}

// SeenPeer is a peer that has connected, with its latest start.
type SeenPeer struct {
	ID     string `json:"id"`
	Starts uint64 `json:"starts"`
}

// Vote is a node's term and its last vote.
type Vote struct {
	Term        uint64 `json:"term"`
	VotedInTerm uint64 `json:"voted_in_term"`
	VotedFor    string `json:"voted_for"`
}

// LogReport is the range of a node's log, 0 to 0 if it is empty.
type LogReport struct {
	First uint64 `json:"first"`
	Last  uint64 `json:"last"`
	// RightUpTo is the last entry before the first damage; Last if there is none.
	RightUpTo uint64 `json:"right_up_to"`
	OK        bool   `json:"ok"`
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

// StateReport is the state that a start would build from a snapshot and the log after it.
type StateReport struct {
	// SnapshotIndex is the index of the snapshot, 0 if the state is from the log alone.
	SnapshotIndex uint64 `json:"snapshot_index"`
	// UpTo is the index of the last log entry in the state.
	UpTo uint64 `json:"up_to"`
	// Complete says that the state has the whole log, and not only what precedes damage.
	Complete     bool   `json:"complete"`
	Keys         uint64 `json:"keys"`
	Held         uint64 `json:"held"`
	HighestEpoch uint64 `json:"highest_epoch"`
	// BaseEpoch is the epoch after which keys without a record begin.
	BaseEpoch   uint64 `json:"base_epoch"`
	NowMS       int64  `json:"now_ms"`
	DigestIndex uint64 `json:"digest_index"`
	Digest      string `json:"digest"`
}

// Comparison is of the states of several nodes.
type Comparison struct {
	// Index is the latest log entry that all compared nodes have.
	Index       uint64            `json:"index"`
	DigestIndex uint64            `json:"digest_index"`
	Digests     map[string]string `json:"digests"`
	// Differ are the nodes whose digest is not the most common one; all, if there is none.
	Differ      []string      `json:"differ"`
	NotCompared []NotCompared `json:"not_compared"`
}

// NotCompared is a node that could not be compared with the others.
type NotCompared struct {
	ID  string `json:"id"`
	Why string `json:"why"`
}

// Problem is something that is wrong in a data directory.
type Problem struct {
	Kind string `json:"kind"`
	Dir  string `json:"dir"`
	Part string `json:"part"`
	// File, Place and Index say where it is, as exactly as is known.
	File    string `json:"file"`
	Place   string `json:"place"`
	Index   uint64 `json:"index"`
	Message string `json:"message"`
}

func resultOf(nodes []*dataDir, c *comparison) Result {
	result := Result{Nodes: []NodeReport{}, Comparison: c.result(), Problems: []Problem{}}
	for _, n := range nodes {
		result.Nodes = append(result.Nodes, n.NodeReport)
		result.Problems = append(result.Problems, n.problems...)
	}
	result.OK = len(result.Problems) == 0
	return result
}
