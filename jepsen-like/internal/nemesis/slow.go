package nemesis

import (
	"slices"
	"time"

	"github.com/leasenode/leasenode/internal/chaos/faults"
)

// The limits of the group [Slow]. A lease with a TTL of 10 s has 4.6 s for each renewal, which is
// enough for any one of them. Concurrent faults each get a share of their limit.
const (
	maxPeerRoundTrip   = 600 * time.Millisecond
	maxClientRoundTrip = 1800 * time.Millisecond
	maxWriteDelay      = 500 * time.Millisecond
	maxStall           = 3 * time.Second
)

// EffectOf returns the group whose mechanism a kind uses: its own, except in the group [Slow].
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
	other := slices.IndexFunc(s.Steps, func(step Step) bool { return GroupOf(step.Kind) != Slow })
	switch {
	case len(s.Steps) == 0 || other == 0:
		return 0
	case other < 0:
		return s.Time
	default:
		return s.Steps[other].At
	}
}

// splitSlow moves the group [Slow] to a planner of its own, and returns how many of the first
// phases that one gets. They come first so that no earlier fault can explain an outage.
func (p *planner) splitSlow(phases int) (slow planner, slowPhases int) {
	slow = *p
	slow.Kinds = slices.DeleteFunc(slices.Clone(p.Kinds), func(k Kind) bool { return GroupOf(k) != Slow })
	p.Kinds = Possible(p.Kinds, Slow)
	switch {
	case len(slow.Kinds) == 0:
		return slow, 0
	case len(p.Kinds) == 0:
		return slow, phases
	default:
		return slow, (phases + 2) / 5 // a fifth, rounded to the nearest
	}
}

// slowPhase draws one or two faults. Delays last until the phase heals, which is several renewals.
func (p *planner) slowPhase(phase Phase) []Step {
	length := phase.Heal - phase.From
	if length < shortestFault {
		return nil
	}
	steps := make([]Step, 1+p.random.IntN(2))
	share := func(limit time.Duration) time.Duration { return p.between(limit/3, limit) / time.Duration(len(steps)) }
	for i := range steps {
		step := &steps[i]
		step.Kind, _ = p.draw(nil) // every slow kind fits
		step.At = phase.From + p.between(0, length/3)
		step.For = phase.Heal - step.At

		const (
			allNodes = 0
			leader   = 1
			scopes   = 3 // the third is a random node
		)
		scope := p.random.IntN(scopes)
		if scope != allNodes {
			step.Nodes = []int{p.random.IntN(p.Nodes)}
			step.Leader = scope == leader
		}
		switch step.Kind {
		case SlowPeers:
			step.Link.Delay = share(maxPeerRoundTrip) / 2
		case SlowClients:
			step.Link.Delay = share(maxClientRoundTrip) / 2
		case SlowDisks:
			step.Disk = faults.DiskDelayed(share(maxWriteDelay))
		case StalledDisks:
			step.Disk = faults.DiskHanging
			step.For = min(step.For, share(maxStall))
		}
	}
	return steps
}
