package inspect

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math"
	"slices"
)

// This file checks that several nodes have the same state. They have stopped at different points in the log, so
// [examine] takes three steps:
//
//   - compareLogs picks the latest log entry that the nodes have in common.
//   - Each node's log is replayed up to that entry, which sets its [dataDir].digest.
//   - compareStates compares those digests.

// comparison compares the states of several nodes at one log index.
type comparison struct {
	total int // nodes, compared or not
	// nodes holds, by name, the nodes that take part in the comparison. It is empty unless at least two have a log
	// entry in common. index is the latest such entry.
	nodes    map[string]*dataDir
	index    uint64
	omitted  []NotCompared
	diverged []string // the names of the nodes whose digest is not the most common one
}

// compareLogs finds the highest index at which the nodes can be compared. Uncommitted log tails may
// legitimately differ, but logs that share an index and term are identical up to that entry.
func compareLogs(ctx context.Context, nodes []*dataDir) (*comparison, error) {
	c := &comparison{total: len(nodes), nodes: map[string]*dataDir{}}
	if len(nodes) < 2 {
		return c, nil
	}
	mixed := reportMixedClusters(nodes)
	if mixed {
		return c, nil
	}

	names := namesOf(nodes)
	for i, n := range nodes {
		switch {
		case n.empty:
			c.exclude(names[i], "directory is empty")
		case n.log == nil:
			c.exclude(names[i], "log is missing, corrupt, or not contiguous with a snapshot")
		case n.lastRebuildable() == 0:
			c.exclude(names[i], "log is empty")
		default:
			c.nodes[names[i]] = n
		}
	}

	// Leave out the node with the shortest log, until the others have an entry in common.
	for len(c.nodes) > 1 {
		if ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}
		low, high := c.overlap()
		c.index = c.latestCommon(low, high)
		if c.index > 0 {
			return c, nil
		}
		c.checkCommitted(low)
		c.exclude(c.shortest(), "no log entry in common with the other nodes")
	}
	// At most one node is left.
	for name := range c.nodes {
		c.exclude(name, "no other node to compare with")
	}
	return c, nil
}

func (c *comparison) exclude(name, reason string) {
	delete(c.nodes, name)
	c.omitted = append(c.omitted, NotCompared{ID: name, Reason: reason})
}

// namesOf returns a name for each node: its id, or its directory if another has that id.
func namesOf(nodes []*dataDir) []string {
	count := map[string]int{}
	for _, n := range nodes {
		count[n.report.ID]++
	}
	var names []string
	for _, n := range nodes {
		if count[n.report.ID] > 1 {
			names = append(names, n.report.Dir)
		} else {
			names = append(names, n.report.ID)
		}
	}
	return names
}

// firstRebuildable returns the first index at which the state of n can be rebuilt. If its log has been
// truncated, that is the oldest intact snapshot that the log continues without a gap. n.log must not be nil.
func (n *dataDir) firstRebuildable() uint64 {
	if n.log.first == 1 {
		return 1
	}
	low := n.log.first
	for _, s := range n.stored.Snapshots { // newest first
		if s.Corruption == nil && n.logContinues(s.Index) {
			low = s.Index
		}
	}
	return low
}

// lastRebuildable returns the last index at which the state of n can be rebuilt: the end of its log or of its newest
// intact snapshot, whichever is later. Snapshots are listed newest first.
func (n *dataDir) lastRebuildable() uint64 {
	for _, s := range n.stored.Snapshots {
		if s.Corruption == nil {
			return max(n.log.last, s.Index)
		}
	}
	return n.log.last
}

// termAt returns the term of the entry at index; false if n has neither the entry nor a
// snapshot at it.
func (n *dataDir) termAt(index uint64) (uint64, bool) {
	for _, s := range n.stored.Snapshots {
		if s.Corruption == nil && s.Index == index {
			return s.Term, true
		}
	}
	return n.log.termAt(index)
}

// overlap returns the range of indexes that all nodes have.
func (c *comparison) overlap() (low, high uint64) {
	low, high = 1, math.MaxUint64
	for _, n := range c.nodes {
		low = max(low, n.firstRebuildable())
		high = min(high, n.lastRebuildable())
	}
	return low, high
}

// termsAt returns the set of terms that the nodes' entries at index have, so it has one element if they agree.
// It is nil if a node has no entry there.
func (c *comparison) termsAt(index uint64) map[uint64]bool {
	terms := map[uint64]bool{}
	for _, n := range c.nodes {
		term, ok := n.termAt(index)
		if !ok {
			return nil
		}
		terms[term] = true
	}
	return terms
}

// latestCommon returns the latest index from low to high at which the entries of all nodes
// have one term, 0 if there is none.
func (c *comparison) latestCommon(low, high uint64) uint64 {
	for index := high; index >= low; index-- {
		if len(c.termsAt(index)) == 1 {
			return index
		}
	}
	return 0
}

// checkCommitted is called when the nodes agree on no entry, not even on low, the first that they all have.
// That can be harmless, because a deposed leader keeps entries that were never committed. But if two nodes have
// both committed entry low, with different terms, they have diverged, and checkCommitted adds problems.
func (c *comparison) checkCommitted(low uint64) {
	committed := &comparison{nodes: maps.Clone(c.nodes)}
	maps.DeleteFunc(committed.nodes, func(_ string, n *dataDir) bool { return !n.hasCommitted(low) })
	if len(committed.termsAt(low)) < 2 {
		return
	}
	for _, name := range slices.Sorted(maps.Keys(committed.nodes)) {
		n := c.nodes[name]
		term, _ := n.termAt(low)
		n.addProblemOnce(Problem{
			Kind:     Diverged,
			Part:     PartLog,
			File:     n.logPath(),
			Location: fmt.Sprintf("entry %d", low),
			Index:    low,
			Message: fmt.Sprintf("committed entry %d of %s has term %d, but a different term on another node: %s",
				low, n.report.Dir, term, divergenceAdvice),
		})
	}
}

// hasCommitted reports whether the entry at index is known to be committed on n. raft does not store its commit
// index, but snapshots contain only committed entries, and entry 1 is the cluster's initial configuration.
func (n *dataDir) hasCommitted(index uint64) bool {
	return index == 1 || slices.ContainsFunc(n.report.Snapshots, func(s SnapshotReport) bool {
		return s.Usable && s.Index >= index
	})
}

const divergenceAdvice = "preserve the directories for analysis, and do not start the nodes until the cause is known"

// shortest returns the name of the node whose log ends first.
func (c *comparison) shortest() string {
	return slices.MinFunc(slices.Sorted(maps.Keys(c.nodes)), func(a, b string) int {
		return cmp.Compare(c.nodes[a].lastRebuildable(), c.nodes[b].lastRebuildable())
	})
}

// indexFor returns the entry at which to compute the digest of n, or notCompared.
func (c *comparison) indexFor(n *dataDir) uint64 {
	for _, compared := range c.nodes {
		if compared == n {
			return c.index
		}
	}
	return notCompared
}

// compareStates adds a problem to each node whose digest (the hash of its state) is not the most common one. On a tie,
// all nodes get one.
func (c *comparison) compareStates() {
	byDigest := map[string][]string{}
	for _, name := range slices.Sorted(maps.Keys(c.nodes)) {
		if n := c.nodes[name]; n.digest == "" {
			c.exclude(name, "state cannot be rebuilt")
		} else {
			byDigest[n.digest] = append(byDigest[n.digest], name)
		}
	}
	if len(byDigest) < 2 {
		return
	}

	common := mostCommon(byDigest)
	for _, name := range slices.Sorted(maps.Keys(c.nodes)) {
		n := c.nodes[name]
		if n.digest == common {
			continue
		}
		c.diverged = append(c.diverged, name)
		n.addProblem(Problem{
			Kind:  Diverged,
			Part:  PartState,
			Index: c.index,
			Message: fmt.Sprintf("the state of %s at log entry %d has diverged from the other nodes: %s",
				n.report.Dir, c.index, divergenceAdvice),
		})
	}
}

// mostCommon returns the digest that most nodes have, "" for a tie.
func mostCommon(byDigest map[string][]string) string {
	common, tied := "", false
	for _, digest := range slices.Sorted(maps.Keys(byDigest)) {
		switch lead := len(byDigest[digest]) - len(byDigest[common]); {
		case lead > 0:
			common, tied = digest, false
		case lead == 0:
			tied = true
		}
	}
	if tied {
		return ""
	}
	return common
}

// result returns nil for a single node.
func (c *comparison) result() *Comparison {
	if c.total < 2 {
		return nil
	}
	r := &Comparison{Index: c.index, Digests: map[string]string{}, Diverged: []string{}, NotCompared: []NotCompared{}}
	for name, n := range c.nodes {
		r.Digests[name] = n.digest
		r.DigestIndex = n.digestIndex
	}
	// Append, so that empty lists are [] in JSON, and not null.
	r.Diverged = append(r.Diverged, c.diverged...)
	r.NotCompared = append(r.NotCompared, c.omitted...)
	return r
}
