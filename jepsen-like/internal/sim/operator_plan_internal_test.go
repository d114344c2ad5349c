package sim

import "slices"

// fate is what an operator does to one node.
type fate string

const (
	untouched fate = "untouched"
	restarted fate = "restarted"
	absent    fate = "absent" // intact, but down from before the first copy until the fault
	wiped     fate = "wiped"
	olderCopy fate = "older-copy"
	newerCopy fate = "newer-copy"
)

func (f fate) rolledBack() bool { return f == olderCopy || f == newerCopy }
func (f fate) current() bool    { return f == untouched || f == restarted }

// exposes reports whether a node with fate f has evidence that one with fate other was rolled back.
func (f fate) exposes(other fate) bool {
	return f.current() && other.rolledBack() || f == newerCopy && other == olderCopy
}

// operatorPlan is the operator fault of one seed.
type operatorPlan struct {
	fates []fate
	// stopped says which copies are taken of stopped nodes.
	stopped map[fate]bool
	// late keeps the current nodes down until the others have had time to elect a leader.
	late bool
	// second initializes another cluster on the wiped nodes.
	second bool
}

func drawOperatorPlan(seed uint64) operatorPlan {
	random := newRandom(seed, "operator")
	oneIn := func(n int) bool { return random.IntN(n) == 0 }
	n := []int{1, 3, 3, 3, 3, 3, 5, 5}[random.IntN(8)]
	mistakes := [][]fate{{wiped}, {newerCopy}, {olderCopy, newerCopy}, {wiped, olderCopy, newerCopy}}[random.IntN(4)]
	p := operatorPlan{fates: make([]fate, n), stopped: map[fate]bool{olderCopy: oneIn(2), newerCopy: oneIn(2)}}
	affected := 1 + random.IntN(1+random.IntN(n+1)) // favors minorities
	for rank, i := range random.Perm(n) {
		switch {
		case rank < affected:
			p.fates[i] = mistakes[random.IntN(len(mistakes))]
		case rank == affected && oneIn(4):
			p.fates[i] = absent
		case oneIn(2):
			p.fates[i] = restarted
		default:
			p.fates[i] = untouched
		}
	}
	p.late = slices.ContainsFunc(p.fates, fate.current) && oneIn(3)
	p.second = len(p.nodes(wiped))%2 == 1 && oneIn(2)
	return p
}

// nodes returns the nodes that have one of the fates.
func (p operatorPlan) nodes(fates ...fate) (nodes []int) {
	for i, f := range p.fates {
		if slices.Contains(fates, f) {
			nodes = append(nodes, i)
		}
	}
	return nodes
}

// outcome is what the original cluster does after the fault.
type outcome string

const (
	serves       outcome = "serves"
	rejects      outcome = "rejects"
	undetectable outcome = "undetectable"
)

// expect returns what docs/operations/disaster-recovery.md guarantees if only the nodes in up are started: the outcome,
// and which nodes exit as rolled back.
func (p operatorPlan) expect(up []int) (result outcome, exposed []int) {
	result, voters := serves, 0
	for _, i := range up {
		switch f := p.fates[i]; {
		case slices.ContainsFunc(up, func(j int) bool { return p.fates[j].exposes(f) }):
			exposed = append(exposed, i)
		case f.rolledBack():
			result, voters = undetectable, voters+1
		case f != wiped:
			voters++
		}
	}
	if voters <= len(p.fates)/2 {
		result = rejects
	}
	return result, exposed
}
