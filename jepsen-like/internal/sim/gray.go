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
func (p *grayPlanner) addPhase() {
	follower, leader := p.addLeaderRotation()

	recurring := p.drawRecurring(follower, leader)
	p.addRecurring(recurring)

	final := p.drawFinal(recurring, leader)
	failedAt := p.now
	p.add(final)

	// Sometimes a follower restarts while the former leader is still silent.
	silent := final.Kind == nemesis.PauseNode || final.Kind == nemesis.Isolate
	if silent && p.random.IntN(2) == 0 {
		p.now = failedAt + time.Second // after the failover
		p.add(nemesis.Step{Kind: nemesis.KillNode, Nodes: follower, For: 300 * time.Millisecond})
	}
}

// addLeaderRotation lets every node lead once, so that each has the idle connections of a former leader. It returns the
// nodes that lead first and last, each as a list for [nemesis.Step.Nodes].
func (p *grayPlanner) addLeaderRotation() (follower, leader []int) {
	order := p.random.Perm(p.Nodes)
	for _, node := range order {
		p.add(nemesis.Step{Kind: nemesis.TransferMember, Nodes: []int{node}, For: 300 * time.Millisecond})
	}
	return order[:1], order[p.Nodes-1:]
}

// drawRecurring returns a short fault of one node, to which the detector may adapt.
func (p *grayPlanner) drawRecurring(follower, leader []int) nemesis.Step {
	stall := nemesis.Step{Kind: nemesis.DiskIsHanging, Disk: faults.DiskHanging}
	pause := nemesis.Step{Kind: nemesis.PauseNode}
	isolate := nemesis.Step{Kind: nemesis.Isolate}
	delay := nemesis.Step{Kind: nemesis.Latency}

	step := oneOf(p.random, stall, stall, pause, pause, isolate, delay) // a repeated choice is more likely
	step.Nodes = oneOf(p.random, follower, leader)
	step.Leader = p.random.IntN(4) == 0 // if set, the step hits whichever node leads, and Nodes only if none does
	return step
}

// drawFinal returns the failure that the detector must not miss. The leader fails for longer, with the recurring fault
// or with a new one. In a quarter of the phases, connections are silently dropped instead.
func (p *grayPlanner) drawFinal(recurring nemesis.Step, leader []int) nemesis.Step {
	newFault := oneOf(p.random,
		nemesis.Step{Kind: nemesis.DiskIsHanging, Disk: faults.DiskHanging},
		nemesis.Step{Kind: nemesis.PauseNode},
		nemesis.Step{Kind: nemesis.Isolate},
		nemesis.Step{Kind: nemesis.KillNode},
	)
	failLeader := oneOf(p.random, recurring, newFault)
	failLeader.Nodes = leader
	failLeader.Leader = true
	failLeader.For = finalFaultTime

	// A moment of HalfOpen is enough: the established connections stay silent afterward, while new ones work.
	var allNodes []int // an empty list means all
	dropConnections := nemesis.Step{
		Kind:  nemesis.HalfOpen,
		Nodes: oneOf(p.random, allNodes, leader),
		Link:  faults.LinkState{HalfOpen: true},
		For:   time.Millisecond,
	}
	return oneOf(p.random, failLeader, failLeader, failLeader, dropConnections)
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
