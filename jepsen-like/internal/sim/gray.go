package sim

import (
	"math/rand/v2"
	"time"

	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/jepsen-like/internal/nemesis"
)

// This file plans "gray" failures, in which a node is unreliable but not dead. The nodes' failure detector
// adapts its timeout to the delays that it sees. Repeated short faults could teach it to wait so long that it
// misses a real failure. The progress check would catch that, because a healthy quorum must commit within commitBound.

// planGray returns a schedule that could mislead a failure detector. In each phase, one node has a
// recurring fault, and then the leader or all connections fail. Faults do not overlap, so a quorum
// is always healthy, except while a node restarts beside a silent one.
func planGray(seed uint64, nodes int, length time.Duration) nemesis.Schedule {
	// With no kinds of fault to choose from, nemesis.Plan returns empty phases.
	p := grayPlanner{
		Schedule: nemesis.Plan(nemesis.Options{
			Seed:      seed,
			Nodes:     nodes,
			Holders:   holders,
			Time:      length,
			PhaseTime: 20 * time.Second,
		}),
		random: newRandom(seed, "gray"),
	}
	for i, phase := range p.Phases {
		p.now = phase.From
		p.until = phase.Until
		p.Phases[i].Heal = phase.Until // faults may use the whole phase, with no time for recovery
		p.addPhase()
	}
	return p.Schedule
}

// grayPlanner appends steps one after the other, as long as they start before until.
type grayPlanner struct {
	nemesis.Schedule
	random *rand.Rand
	now    time.Duration // when the next step starts
	until  time.Duration // the end of the current phase
}

// finalFaultTime is how long the leader fails at the end of a phase. It exceeds commitBound, so that a cluster cannot
// pass the progress check just by waiting for the fault to end.
const finalFaultTime = commitBound + 2*time.Second

// addPhase adds the steps of one phase.
//
// oneOf picks one of its arguments at random, so repeating an argument makes it more likely. A step with Leader set
// hits whichever node leads when it starts, and uses its Nodes only if none does.
func (p *grayPlanner) addPhase() {
	// 1. Let every node lead once, so that each has the idle connections of a former leader.
	order := p.random.Perm(p.Nodes)
	for _, node := range order {
		p.add(nemesis.Step{Kind: nemesis.TransferMember, Nodes: []int{node}, For: 300 * time.Millisecond})
	}
	follower := order[:1]       // the node that led first
	leader := order[p.Nodes-1:] // the node that leads now

	stall := nemesis.Step{Kind: nemesis.DiskIsHanging, Disk: faults.DiskHanging}
	pause := nemesis.Step{Kind: nemesis.PauseNode}
	isolate := nemesis.Step{Kind: nemesis.Isolate}
	delay := nemesis.Step{Kind: nemesis.Latency}

	// 2. One node has a short fault, again and again, to which the detector may adapt.
	recurring := oneOf(p.random, stall, stall, pause, pause, isolate, delay)
	recurring.Nodes = oneOf(p.random, follower, leader)
	recurring.Leader = p.random.IntN(4) == 0
	p.addRecurring(recurring)

	// 3. The leader fails for longer: with the same fault as in step 2, or with a new one.
	newFault := oneOf(p.random, stall, pause, isolate, nemesis.Step{Kind: nemesis.KillNode})
	final := oneOf(p.random, recurring, newFault)
	final.Nodes = leader
	final.Leader = true
	final.For = finalFaultTime

	// In a quarter of the phases, connections are silently dropped instead. A moment of HalfOpen is enough: the
	// established connections stay silent afterward, while new ones work.
	var allNodes []int // an empty list means all
	drop := nemesis.Step{
		Kind:  nemesis.HalfOpen,
		Nodes: oneOf(p.random, allNodes, leader),
		Link:  faults.LinkState{HalfOpen: true},
		For:   time.Millisecond,
	}
	final = oneOf(p.random, final, final, final, drop)
	failedAt := p.now
	p.add(final)

	// 4. Sometimes a follower restarts while the former leader is still silent.
	silent := final.Kind == nemesis.PauseNode || final.Kind == nemesis.Isolate
	if silent && p.random.IntN(2) == 0 {
		p.now = failedAt + time.Second // after the failover
		p.add(nemesis.Step{Kind: nemesis.KillNode, Nodes: follower, For: 300 * time.Millisecond})
	}
}

// addRecurring repeats a fault, with a constant or a growing length, and leaves time for the final fault.
func (p *grayPlanner) addRecurring(step nemesis.Step) {
	growth := oneOf(p.random, 1, 1.3, 1.7)
	rest := 100*time.Millisecond + upTo(p.random, 1500*time.Millisecond)
	step.For = 100*time.Millisecond + upTo(p.random, 1200*time.Millisecond)
	for p.now+step.For+rest+finalFaultTime < p.until {
		p.add(step)
		p.now += rest
		step.For = time.Duration(growth * float64(step.For))
	}
}

// add appends a step that starts at p.now, unless the phase is over, and moves p.now to the step's end.
func (p *grayPlanner) add(step nemesis.Step) {
	if step.Kind == nemesis.Latency {
		step.Link.Delay = step.For / 2 // so a round trip takes as long as the fault
	}
	step.At = p.now
	if step.At < p.until {
		p.Steps = append(p.Steps, step)
	}
	p.now = step.End()
}
