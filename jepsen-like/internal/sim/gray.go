package sim

import (
	"math/rand/v2"
	"time"

	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/jepsen-like/internal/nemesis"
)

// planGray returns a schedule that could mislead a failure detector. In each phase, one node has a
// recurring fault, and then the leader or all connections fail. Faults do not overlap, so a quorum
// is always healthy, except while a node restarts beside a silent one.
func planGray(seed uint64, nodes int, length time.Duration) nemesis.Schedule {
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
		p.Phases[i].Heal = phase.Until
		p.addPhase()
	}
	return p.Schedule
}

// grayPlanner appends steps one after the other, as long as they start before until.
type grayPlanner struct {
	nemesis.Schedule
	random     *rand.Rand
	now, until time.Duration
}

// hangTime is long enough for a fault to violate commitBound.
const hangTime = commitBound + 2*time.Second

func (p *grayPlanner) addPhase() {
	// Let every node lead once, so that each has the idle connections of a former leader.
	order := p.random.Perm(p.Nodes)
	for _, node := range order {
		p.add(nemesis.Step{Kind: nemesis.TransferMember, Nodes: []int{node}, For: 300 * time.Millisecond})
	}
	follower, leader := order[:1], order[p.Nodes-1:]
	stall := nemesis.Step{Kind: nemesis.DiskIsHanging, Disk: faults.DiskHanging}
	pause := nemesis.Step{Kind: nemesis.PauseNode}
	isolate := nemesis.Step{Kind: nemesis.Isolate}
	delay := nemesis.Step{Kind: nemesis.Latency}

	// A recurring fault comes first. Stalls and pauses are listed twice to make them more likely.
	first := oneOf(p.random, stall, stall, pause, pause, isolate, delay)
	first.Nodes = oneOf(p.random, follower, leader)
	first.Leader = p.random.IntN(4) == 0
	p.addRecurring(first)

	// Then the leader fails, often in the same way.
	last := oneOf(p.random, first, oneOf(p.random, stall, pause, isolate, nemesis.Step{Kind: nemesis.KillNode}))
	last.Nodes = leader
	last.Leader = true
	last.For = hangTime
	// Connections that were half-open stay silent, while new ones work.
	drop := nemesis.Step{
		Kind:  nemesis.HalfOpen,
		Nodes: oneOf(p.random, nil, leader),
		Link:  faults.LinkState{HalfOpen: true},
		For:   time.Millisecond,
	}
	last = oneOf(p.random, last, last, last, drop)
	failedAt := p.now
	p.add(last)

	// Sometimes a follower restarts while the former leader is still silent.
	silent := last.Kind == nemesis.PauseNode || last.Kind == nemesis.Isolate
	if silent && p.random.IntN(2) == 0 {
		p.now = failedAt + time.Second // after the failover
		p.add(nemesis.Step{Kind: nemesis.KillNode, Nodes: follower, For: 300 * time.Millisecond})
	}
}

// addRecurring repeats a fault, with a constant or a growing length, and leaves time for a hang.
func (p *grayPlanner) addRecurring(step nemesis.Step) {
	growth := oneOf(p.random, 1, 1.3, 1.7)
	rest := 100*time.Millisecond + upTo(p.random, 1500*time.Millisecond)
	step.For = 100*time.Millisecond + upTo(p.random, 1200*time.Millisecond)
	for p.now+step.For+rest+hangTime < p.until {
		p.add(step)
		p.now += rest
		step.For = time.Duration(growth * float64(step.For))
	}
}

func (p *grayPlanner) add(step nemesis.Step) {
	if step.Kind == nemesis.Latency {
		step.Link.Delay = step.For / 2
	}
	step.At = p.now
	if step.At < p.until {
		p.Steps = append(p.Steps, step)
	}
	p.now = step.End()
}
