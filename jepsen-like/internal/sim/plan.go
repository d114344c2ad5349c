package sim

import (
	"cmp"
	"slices"
	"time"

	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/jepsen-like/internal/nemesis"
)

// Plan returns the schedule of a simulation's faults. The seed's number selects one of four kinds of run:
//
//   - A link seed tests replication over bad links.
//   - A gray seed has a node that is unreliable, but not dead.
//   - A slow seed has only moderate delays, under which the cluster must stay available.
//   - A mixed seed, the most common kind, has a random mix of faults.
func Plan(seed uint64, nodes int, length time.Duration) nemesis.Schedule {
	switch kindOfSeed(seed) {
	case linkSeed:
		return planLinks(seed, nodes, length)
	case graySeed:
		return planGray(seed, nodes, length)
	default:
		return planRandomGroups(seed, nodes, length)
	}
}

// eligibleFaults returns the faults that a slow or mixed seed may have.
func eligibleFaults(seed uint64) []nemesis.Kind {
	kinds, err := nemesis.Parse([]string{"all"})
	if err != nil {
		panic(err) // "all" is always a valid name
	}
	return slices.DeleteFunc(kinds, func(k nemesis.Kind) bool { return !isEligible(k, seed) })
}

func isEligible(kind nemesis.Kind, seed uint64) bool {
	group := nemesis.GroupOf(kind)
	switch {
	case kindOfSeed(seed) == slowSeed:
		return group == nemesis.Slow
	case group == nemesis.Slow:
		return false
	case group == nemesis.Owner, kind == nemesis.KillSnapshot, kind == nemesis.DiskIsReadOnly:
		return false // the simulation does not support these
	case group == nemesis.Clock:
		// With clock faults, the checks must tolerate a lease that ends slightly early, which could hide a bug.
		// So only half of the seeds have them.
		return seed%2 == 1
	default:
		return true
	}
}

// planRandomGroups returns a schedule with a random subset of the groups of faults.
func planRandomGroups(seed uint64, nodes int, length time.Duration) nemesis.Schedule {
	random := newRandom(seed, "faults")
	const disableProbability = 0.4 // of each group
	disabled := subset(random, disableProbability, nemesis.Partition, nemesis.Network, nemesis.Client,
		nemesis.Process, nemesis.Pause, nemesis.Clock, nemesis.Disk, nemesis.Members)
	return nemesis.Plan(nemesis.Options{
		Seed:      seed,
		Nodes:     nodes,
		Holders:   holders,
		Time:      length,
		Kinds:     nemesis.Without(eligibleFaults(seed), disabled...),
		Intensity: oneOf(random, 0.7, 1.5, 1.5, 3),
	})
}

// planLinks returns a schedule of faults that usually leave a quorum connected. In half of the phases, some
// nodes also have a low bandwidth throughout, so they fall behind. When another fault then takes out a fast
// node, the quorum depends on a follower that lags.
func planLinks(seed uint64, nodes int, length time.Duration) nemesis.Schedule {
	o := nemesis.Options{
		Seed:      seed,
		Nodes:     nodes,
		Holders:   holders,
		Time:      length,
		Intensity: 1,
		Kinds:     []nemesis.Kind{nemesis.MTU, nemesis.Partial, nemesis.Bridge, nemesis.Ring, nemesis.KillNode},
	}
	s := nemesis.Plan(o)
	random := newRandom(seed, "bandwidth")
	for _, phase := range subset(random, 0.5, s.Phases...) {
		s.Steps = append(s.Steps, nemesis.Step{
			Kind:  nemesis.Bandwidth,
			At:    phase.From,
			For:   phase.Heal - phase.From,
			Nodes: random.Perm(nodes)[:(nodes+1)/3], // one of three, or two of five
			Link:  faults.LinkState{BytesPerSecond: minBandwidth + random.IntN(minBandwidth/2)},
		})
	}
	slices.SortStableFunc(s.Steps, func(a, b nemesis.Step) int { return cmp.Compare(a.At, b.At) })
	return s
}

// minBandwidth is the lowest bandwidth of [planLinks], in bytes per second. It exceeds the average load.
const minBandwidth = 32_000
