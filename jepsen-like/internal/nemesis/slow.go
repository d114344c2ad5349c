package nemesis

import (
	"slices"
	"time"

	"github.com/leasenode/leasenode/internal/chaos/faults"
)

// This file plans the faults of the group [Slow]: delays that are small enough that no holder may lose its
// lease. Other faults can legitimately cause an outage, so the slow ones get the first phases of a schedule
// to themselves.

// The longest delays. A holder with a TTL of 10 s renews after about 3.3 s, and stops after 8 s. So a renewal may take
// about 4.6 s, which is enough for any one of these delays. If a phase has two faults, each gets half of its limit.
const (
	maxPeerRoundTrip   = 600 * time.Millisecond
	maxClientRoundTrip = 1800 * time.Millisecond
	maxWriteDelay      = 500 * time.Millisecond
	maxStall           = 3 * time.Second
)

// EffectOf returns the group that says how a fault is injected. That is the fault's own group, except in the
// group [Slow], whose faults are milder forms of network, client and disk faults.
func EffectOf(kind Kind) Group {
	switch kind {
	case SlowPeers:
		return Network
	case SlowClients:
		return Client
	case SlowDisks, StalledDisks:
		return Disk
	default:
		return GroupOf(kind)
	}
}

// SlowUntil returns for how long the schedule has only faults of the group [Slow], or 0 if it does
// not begin with one.
func (s Schedule) SlowUntil() time.Duration {
	firstOther := slices.IndexFunc(s.Steps, func(step Step) bool { return GroupOf(step.Kind) != Slow })
	switch {
	case len(s.Steps) == 0 || firstOther == 0:
		return 0
	case firstOther < 0: // all steps are slow
		return s.Time
	default:
		return s.Steps[firstOther].At
	}
}

// countSlowPhases returns how many of a schedule's phases are for the slow faults.
func countSlowPhases(kinds []Kind, phases int) int {
	switch {
	case len(inGroup(kinds, Slow)) == 0:
		return 0
	case len(Without(kinds, Owner, Slow)) == 0:
		return phases
	default:
		return (phases + 2) / 5 // a fifth, rounded to the nearest
	}
}

// slowPhase draws one or two faults, which start in the first third of the fault period. Except for a stall,
// they last until its end, so that they affect several renewals.
func (p *planner) slowPhase(phase Phase) []Step {
	length := phase.Heal - phase.From
	if length < shortestFault {
		return nil
	}
	steps := make([]Step, 1+p.random.IntN(2))

	// drawDelay returns between a third of limit and all of it, divided by the number of faults.
	drawDelay := func(limit time.Duration) time.Duration { return p.between(limit/3, limit) / time.Duration(len(steps)) }
	for i := range steps {
		step := &steps[i]
		step.Kind, _ = p.draw(nil) // cannot fail: slow faults are possible in every cluster
		step.At = phase.From + p.between(0, length/3)
		step.For = phase.Heal - step.At

		// Choose which nodes the fault affects.
		const (
			allNodes = 0
			leader   = 1
			scopes   = 3 // all nodes, the leader, or a random node
		)
		scope := p.random.IntN(scopes)
		if scope != allNodes {
			step.Nodes = []int{p.random.IntN(p.Nodes)}
			step.Leader = scope == leader // then Nodes is used only if there is no leader
		}
		switch step.Kind {
		case SlowPeers:
			step.Link.Delay = drawDelay(maxPeerRoundTrip) / 2 // in each direction
		case SlowClients:
			step.Link.Delay = drawDelay(maxClientRoundTrip) / 2 // in each direction
		case SlowDisks:
			step.Disk = faults.DiskDelayed(drawDelay(maxWriteDelay))
		case StalledDisks:
			step.Disk = faults.DiskHanging
			step.For = min(step.For, drawDelay(maxStall))
		}
	}
	return steps
}
