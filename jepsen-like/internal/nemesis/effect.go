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
	links         [][]faults.LinkState // links[from][to] is one direction between two nodes
	clients       []faults.LinkState   // between all clients and the node
	process       []processState
	powerless     []bool // its process is then killed
	paused        []bool
	clocks        []faults.ClockState
	disks         []faults.DiskState
	members       []faults.MemberState
	pausedHolders []bool
}

// processState says whether a node runs, or how it was brought down. If faults overlap, the highest value
// wins.
type processState uint8

const (
	running    processState = iota
	terminated              // by SIGTERM
	killed                  // by SIGKILL
)

func newTargetState(nodes, holders int) *targetState {
	ts := &targetState{
		links:         make([][]faults.LinkState, nodes),
		clients:       make([]faults.LinkState, nodes),
		process:       make([]processState, nodes),
		powerless:     make([]bool, nodes),
		paused:        make([]bool, nodes),
		clocks:        make([]faults.ClockState, nodes),
		disks:         make([]faults.DiskState, nodes),
		members:       make([]faults.MemberState, nodes),
		pausedHolders: make([]bool, holders),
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
		ts.addNetworkFault(step, nodes)
	case Client:
		for _, node := range ts.orAll(nodes) {
			ts.clients[node] = combineLinks(ts.clients[node], step.Link)
		}
	case Process:
		ts.addProcessFault(step, nodes)
	case Pause:
		ts.pause(step, nodes)
	case Clock:
		for _, node := range ts.orAll(nodes) {
			ts.clocks[node].Rate = largerDrift(ts.clocks[node].Rate, step.Clock.Rate)
			ts.clocks[node].Jump += step.Clock.Jump
		}
	case Disk:
		ts.addDiskFault(step, nodes)
	case Members:
		ts.members[nodes[0]] = memberState(step.Kind)
		if step.Kind == LoseDisk { // a disk can be wiped only while its node is down
			ts.process[nodes[0]] = killed
		}
	}
}

// addNetworkFault adds a step's fault to all links from and to the nodes.
func (ts *targetState) addNetworkFault(step Step, nodes []int) {
	for from := range ts.links {
		for to := range ts.links {
			affected := len(nodes) == 0 || slices.Contains(nodes, from) || slices.Contains(nodes, to)
			if from != to && affected {
				ts.links[from][to] = combineLinks(ts.links[from][to], step.Link)
			}
		}
	}
}

func (ts *targetState) addProcessFault(step Step, nodes []int) {
	if step.Kind == KillSnapshot { // the node's disk kills it, at its next snapshot
		ts.addDiskFault(step, nodes)
		return
	}
	how := killed
	if step.Kind == Transfer { // a graceful shutdown transfers leadership
		how = terminated
	}
	for _, node := range ts.orAll(nodes) {
		ts.process[node] = max(ts.process[node], how)
		ts.powerless[node] = ts.powerless[node] || CutsPower(step.Kind)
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
	default: // TransferMember
		return faults.MemberLeads
	}
}

// addDiskFault adds a step's disk fault to those that the nodes already have.
func (ts *targetState) addDiskFault(step Step, nodes []int) {
	for _, node := range ts.orAll(nodes) {
		ts.disks[node] = combineDisks(ts.disks[node], step.Disk)
	}
}

func (ts *targetState) pause(step Step, nodes []int) {
	if step.Kind == PauseHolder {
		ts.pausedHolders[step.Holder] = true
		return
	}
	for _, node := range nodes {
		ts.paused[node] = true
	}
}

// cut blocks each directed link for which the function returns true.
func (ts *targetState) cut(isCut func(from, to int) bool) {
	for from := range ts.links {
		for to := range ts.links {
			if from != to && isCut(from, to) {
				ts.links[from][to].Cut = true
			}
		}
	}
}

// cuts reports whether a partition blocks the directed link between two nodes. nodes are the step's nodes. If
// the partition concerns a single node, that is nodes[0].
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
		half := nodes[1 : 1+len(nodes)/2] // of [a b c d e], b and c
		return slices.Contains(half, from) != slices.Contains(half, to)
	case Ring: // each node reaches only its two neighbors in the list
		apart := slices.Index(nodes, from) - slices.Index(nodes, to)
		adjacent := apart == 1 || apart == -1
		closesRing := apart == len(nodes)-1 || apart == 1-len(nodes) // the first and the last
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

// combineLinks merges two link faults.
func combineLinks(a, b faults.LinkState) faults.LinkState {
	return faults.LinkState{
		Cut:            a.Cut || b.Cut,
		HalfOpen:       a.HalfOpen || b.HalfOpen,
		MTU:            stricterLimit(a.MTU, b.MTU),
		Delay:          a.Delay + b.Delay,
		Jitter:         a.Jitter + b.Jitter,
		BytesPerSecond: stricterLimit(a.BytesPerSecond, b.BytesPerSecond),
		ResetEvery:     stricterLimit(a.ResetEvery, b.ResetEvery),
	}
}

// stricterLimit returns the stricter limit; 0 means unlimited.
func stricterLimit[N ~int | ~int64](a, b N) N {
	if a == 0 || (b != 0 && b < a) {
		return b
	}
	return a
}

// largerDrift returns the drift with the greater magnitude.
func largerDrift(a, b float64) float64 {
	if math.Abs(a) > math.Abs(b) {
		return a
	}
	return b
}

// combineDisks returns the state of a disk that has two faults. Two delays add up. Otherwise the more severe one
// applies.
func combineDisks(a, b faults.DiskState) faults.DiskState {
	bySeverity := []faults.DiskState{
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
		return slices.Index(bySeverity, s)
	}
	if rank(a) > rank(b) {
		return a
	}
	return b
}
