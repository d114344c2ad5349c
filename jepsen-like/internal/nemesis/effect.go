package nemesis

import (
	"math"
	"slices"

	"github.com/leasenode/leasenode/internal/chaos/faults"
)

// targetState is the actual or desired state of the target, the cluster under test. Faults overlap, so the
// desired state is computed by adding each active step to a healthy state. Zero values mean healthy. The slices
// are indexed by node, except for holders.
type targetState struct {
	links   [][]faults.LinkState // from, to
	clients []faults.LinkState
	ending  []exitKind
	stopped []bool // paused
	clocks  []faults.ClockState
	disks   []faults.DiskState
	members []faults.MemberState
	holders []bool // stopped
}

// exitKind is how a node was stopped, if at all.
type exitKind uint8

const (
	runs exitKind = iota
	terminated
	killed
)

func newTargetState(nodes, holders int) *targetState {
	ts := &targetState{
		links:   make([][]faults.LinkState, nodes),
		clients: make([]faults.LinkState, nodes),
		ending:  make([]exitKind, nodes),
		stopped: make([]bool, nodes),
		clocks:  make([]faults.ClockState, nodes),
		disks:   make([]faults.DiskState, nodes),
		members: make([]faults.MemberState, nodes),
		holders: make([]bool, holders),
	}
	for i := range ts.links {
		ts.links[i] = make([]faults.LinkState, nodes)
	}
	return ts
}

// add adds the fault of a step to the state. nodes are those that it affects. For most kinds, none means all.
func (ts *targetState) add(step Step, nodes []int) {
	switch EffectOf(step.Kind) {
	case Partition:
		ts.cut(func(from, to int) bool { return cuts(step.Kind, nodes, from, to) })
	case Network:
		for from := range ts.links {
			for to := range ts.links {
				affected := len(nodes) == 0 || slices.Contains(nodes, from) || slices.Contains(nodes, to)
				if from != to && affected {
					ts.links[from][to] = combine(ts.links[from][to], step.Link)
				}
			}
		}
	case Client:
		for _, node := range ts.orAll(nodes) {
			ts.clients[node] = combine(ts.clients[node], step.Link)
		}
	case Process:
		if step.Kind == KillSnapshot {
			ts.worsen(step, nodes)
			return
		}
		how := killed
		if step.Kind == Transfer {
			how = terminated
		}
		for _, node := range ts.orAll(nodes) {
			ts.ending[node] = max(ts.ending[node], how)
		}
	case Pause:
		ts.pause(step, nodes)
	case Clock:
		for _, node := range ts.orAll(nodes) {
			ts.clocks[node].Rate = larger(ts.clocks[node].Rate, step.Clock.Rate)
			ts.clocks[node].Jump += step.Clock.Jump
		}
	case Disk:
		ts.worsen(step, nodes)
	case Members:
		ts.members[nodes[0]] = memberState(step.Kind)
		if step.Kind == LoseDisk {
			ts.ending[nodes[0]] = killed
		}
	}
}

func memberState(kind Kind) faults.MemberState {
	switch kind {
	case LoseDisk:
		return faults.MemberLost
	case RemoveMember:
		return faults.MemberRemoved
	case DemoteMember:
		return faults.MemberDemoted
	default:
		return faults.MemberLeads
	}
}

// worsen adds a step's disk fault to those that the nodes already have.
func (ts *targetState) worsen(step Step, nodes []int) {
	for _, node := range ts.orAll(nodes) {
		ts.disks[node] = worse(ts.disks[node], step.Disk)
	}
}

func (ts *targetState) pause(step Step, nodes []int) {
	if step.Kind == PauseHolder {
		ts.holders[step.Holder] = true
		return
	}
	for _, node := range nodes {
		ts.stopped[node] = true
	}
}

// cut blocks each directed link for which the function returns true.
func (ts *targetState) cut(cut func(from, to int) bool) {
	for from := range ts.links {
		for to := range ts.links {
			if from != to && cut(from, to) {
				ts.links[from][to].Cut = true
			}
		}
	}
}

// cuts reports whether a partition blocks the directed link between two nodes.
func cuts(kind Kind, nodes []int, from, to int) bool {
	switch kind {
	case Isolate, IsolateLeader, Flapping:
		return from == nodes[0] || to == nodes[0]
	case Partial: // the first node loses its links to the other listed ones
		outgoing := from == nodes[0] && slices.Contains(nodes, to)
		incoming := to == nodes[0] && slices.Contains(nodes, from)
		return outgoing || incoming
	case LoseIncoming:
		return to == nodes[0]
	case LoseOutgoing:
		return from == nodes[0]
	case Split: // the listed nodes are separated from the rest
		return slices.Contains(nodes, from) != slices.Contains(nodes, to)
	case Bridge: // two halves are separated, but the first node reaches both
		if from == nodes[0] || to == nodes[0] {
			return false
		}
		half := nodes[1 : 1+len(nodes)/2]
		return slices.Contains(half, from) != slices.Contains(half, to)
	case Ring: // each node reaches only its two neighbors in the list
		apart := slices.Index(nodes, from) - slices.Index(nodes, to)
		adjacent := apart == 1 || apart == -1
		closesRing := apart == len(nodes)-1 || apart == 1-len(nodes)
		return !adjacent && !closesRing
	default:
		return false
	}
}

// orAll returns nodes, or all nodes if it is empty.
func (ts *targetState) orAll(nodes []int) []int {
	if len(nodes) > 0 {
		return nodes
	}
	all := make([]int, len(ts.links))
	for i := range all {
		all[i] = i
	}
	return all
}

// combine merges two link faults.
func combine(a, b faults.LinkState) faults.LinkState {
	return faults.LinkState{
		Cut:            a.Cut || b.Cut,
		HalfOpen:       a.HalfOpen || b.HalfOpen,
		MTU:            lesser(a.MTU, b.MTU),
		Delay:          a.Delay + b.Delay,
		Jitter:         a.Jitter + b.Jitter,
		BytesPerSecond: lesser(a.BytesPerSecond, b.BytesPerSecond),
		ResetEvery:     lesser(a.ResetEvery, b.ResetEvery),
	}
}

// lesser returns the stricter limit; 0 means unlimited.
func lesser[N ~int | ~int64](a, b N) N {
	if a == 0 || b != 0 && b < a {
		return b
	}
	return a
}

// larger returns the drift with the greater magnitude.
func larger(a, b float64) float64 {
	if math.Abs(a) > math.Abs(b) {
		return a
	}
	return b
}

// worse returns the state of a disk that has two faults. Two delays add up. Otherwise the more severe one
// applies.
func worse(a, b faults.DiskState) faults.DiskState {
	order := []faults.DiskState{
		faults.DiskHealthy,
		faults.DiskSlow,
		faults.DiskDeadly,
		faults.DiskFull,
		faults.DiskReadOnly,
		faults.DiskFailing,
		faults.DiskHanging,
	}
	if a.Delay() > 0 && b.Delay() > 0 {
		return faults.DiskDelayed(a.Delay() + b.Delay())
	}

	rank := func(s faults.DiskState) int {
		if s.Delay() > 0 {
			s = faults.DiskSlow
		}
		return slices.Index(order, s)
	}
	if rank(a) > rank(b) {
		return a
	}
	return b
}
