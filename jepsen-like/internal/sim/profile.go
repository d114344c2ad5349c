package sim

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/nemesis"
)

// This file derives from a seed what its run does: the workloads and failpoints (the profile), and the
// schedule of faults. Most seeds get a random mix. Four kinds have a special purpose: see [isSlowSeed], [isLinkSeed],
// [isGraySeed] and [isSaturatedSeed].

// feature is a part of the workload that a seed may enable.
type feature string

const (
	featureAdminister feature = "evict"        // an administrator revokes leases
	featureBackups    feature = "backups"      // backups are downloaded
	featureChurn      feature = "batch-retire" // many keys are created and deleted
	featureElect      feature = "holder-run"   // some holders use Holder.Run
	featureIdle       feature = "idle-retire"  // the final checks test the deletion of unused keys
	featureQueue      feature = "queue"        // clients wait in line for a key
	featureReads      feature = "paged-reads"  // clients read results of several pages
	featureSessions   feature = "many-keys"    // holders have several keys in one session
	featureSettings   feature = "settings"     // the cluster's settings change
	featureUpgrade    feature = "upgrade"      // nodes are upgraded when they restart
)

// profile is what a seed enables. Each seed uses a random subset of everything, because operations
// and faults suppress each other: a crash ends a hang, and a later write hides a lost one (Groce et
// al., "Swarm Testing", ISSTA 2012).
type profile struct {
	features []feature
	// omitted are the operations that clients do not use.
	omitted []history.Kind
	// failpoints are the enabled ones, with their probabilities.
	failpoints map[failpoint]float64
	// historyGrants and historyRenewals set how many past grants and renewals the cluster retains.
	historyGrants, historyRenewals int
	// keyPadding lengthens the keys of featureChurn, so that they fill several pages of a node's database.
	keyPadding int
	// clients is the number of clients that send random operations.
	clients int
	// keyQuota limits the keys of featureChurn, unless it is 0.
	keyQuota uint64
	sessions sessionPolicy
}

// drawProfile returns the profile of a seed. The same seed always gives the same profile.
func drawProfile(seed uint64) profile {
	random := newRandom(seed, "profile")
	p := profile{
		features: subset(random, 0.5, featureAdminister, featureBackups, featureChurn, featureElect, featureIdle,
			featureQueue, featureReads, featureSettings, featureUpgrade),
		omitted: subset(random, 0.25, history.Renew, history.Release, history.Forget, history.Evict,
			history.EvictNow, history.Retire, history.RetireWithFloor, history.GetStale),
		failpoints:      drawFailpoints(random),
		historyGrants:   oneOf(random, 1, 3, 16),
		historyRenewals: oneOf(random, 1, 2, 8),
		keyPadding:      oneOf(random, 0, maxKeyPadding),
		clients:         oneOf(random, 2, 3, 5),
		keyQuota:        oneOf[uint64](random, 0, 0, 10, 25),
		sessions: sessionPolicy{
			sessionQuota: oneOf[uint64](random, 0, 1, 2),
			impostors:    oneOf(random, false, true),
		},
	}
	p.features = append(p.features, subset(random, 0.6, featureSessions)...)
	maps.Copy(p.failpoints, drawSyncFailpoints(random))
	if isGraySeed(seed) {
		p.failpoints = nil
	}

	if isSlowSeed(seed) {
		p.failpoints = nil
		p.keyQuota = 0
		p.sessions = sessionPolicy{}
		p.features = slices.DeleteFunc(p.features, func(f feature) bool { return f == featureSettings })
	}
	return p
}

// isSlowSeed reports whether a seed has only moderate delays, the faults of [nemesis.Slow]. The cluster must
// then stay available, so the seed has no failpoints, and no settings or limits that reject requests.
func isSlowSeed(seed uint64) bool { return seed%11 == 0 }

// isLinkSeed reports whether a seed tests replication over bad links. It has the faults of [planLinks], large
// entries, and the replication limits of a production node.
func isLinkSeed(seed uint64) bool { return seed%5 == 4 && !isSlowSeed(seed) }

// isGraySeed reports whether a seed tries to mislead the failure detector with an unreliable node; see
// [planGray]. It has no failpoints, because some restart a node, which erases what its detector has learned.
func isGraySeed(seed uint64) bool { return seed%5 == 3 && !isSlowSeed(seed) }

// isSaturatedSeed reports whether a seed tests overload: a few renewals make the leader reject new leases.
// Few seeds do, because a rejected acquire exercises little code. Those with featureIdle never do, because
// its checks must acquire keys.
func isSaturatedSeed(seed uint64) bool {
	if isSlowSeed(seed) || isLinkSeed(seed) {
		return false
	}
	drawn := newRandom(seed, "saturation").IntN(3) == 0
	return drawn && !drawProfile(seed).has(featureIdle)
}

const maxKeyPadding = 200

func (p profile) has(f feature) bool { return slices.Contains(p.features, f) }

// Describe returns what a seed enables, and the limits of its nodes.
func Describe(seed uint64, nodes int) string {
	text := fmt.Sprintf("%+v\n", drawProfile(seed))
	for i := range nodes {
		text += fmt.Sprintf("%s: %+v\n", nodeName(i), drawLimits(seed, i))
	}
	return text
}

// Plan returns the schedule of a simulation, with a random subset of the groups of faults.
func Plan(seed uint64, nodes int, length time.Duration) nemesis.Schedule {
	if isLinkSeed(seed) {
		return planLinks(seed, nodes, length)
	}
	if isGraySeed(seed) {
		return planGray(seed, nodes, length)
	}

	kinds, err := nemesis.Parse([]string{"all"})
	if err != nil {
		panic(err) // all is always known
	}

	// A slow seed has only the slow faults, and any other seed has none of them.
	kinds = slices.DeleteFunc(kinds, func(k nemesis.Kind) bool {
		return (nemesis.GroupOf(k) == nemesis.Slow) != isSlowSeed(seed)
	})

	// Remove what the simulation does not support: two disk faults, and the faults of a user's service.
	// Those form the group nemesis.Owner, and [nemesis.Possible] filters out the groups that it is given.
	kinds = slices.DeleteFunc(kinds, func(k nemesis.Kind) bool {
		return k == nemesis.KillSnapshot || k == nemesis.DiskIsReadOnly
	})
	kinds = nemesis.Possible(kinds, nemesis.Owner)

	// With clock faults, the checks must tolerate a lease that ends slightly early, which could hide a bug.
	// So even-numbered seeds have no clock faults.
	if seed%2 == 0 {
		kinds = nemesis.Possible(kinds, nemesis.Clock)
	}

	random := newRandom(seed, "faults")
	disabled := subset(random, 0.4, nemesis.Partition, nemesis.Network, nemesis.Client, nemesis.Process, nemesis.Pause,
		nemesis.Clock, nemesis.Disk, nemesis.Members)
	return nemesis.Plan(nemesis.Options{
		Seed:      seed,
		Nodes:     nodes,
		Holders:   holders,
		Time:      length,
		Kinds:     nemesis.Possible(kinds, disabled...),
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

// newRandom returns a separate source for each purpose, so that one more draw does not change
// everything else about a seed.
func newRandom(seed uint64, purpose string) *rand.Rand {
	return rand.New(rand.NewChaCha8(sha256.Sum256(fmt.Append(nil, seed, purpose))))
}

// oneOf returns a random one of values. Repeat a value to make it more likely.
func oneOf[T any](random *rand.Rand, values ...T) T { return values[random.IntN(len(values))] }

// subset keeps each value with that probability.
func subset[T any](random *rand.Rand, probability float64, values ...T) []T {
	return slices.DeleteFunc(slices.Clone(values), func(T) bool { return random.Float64() >= probability })
}

// upTo returns a random duration below limit.
func upTo(random *rand.Rand, limit time.Duration) time.Duration {
	return time.Duration(random.Int64N(int64(limit)))
}
