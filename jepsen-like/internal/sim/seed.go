package sim

import (
	"crypto/sha256"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"
)

// seedKind is the purpose of a seed.
type seedKind int

const (
	// A mixedSeed has a random mix of faults. Most seeds do.
	mixedSeed seedKind = iota
	// A slowSeed has only moderate delays, under which the cluster must stay available.
	slowSeed
	// A linkSeed tests replication over bad links. It has the faults of [planLinks], large entries, and the
	// replication limits of a production node.
	linkSeed
	// A graySeed tries to mislead the failure detector with an unreliable node; see [planGray].
	graySeed
)

func kindOfSeed(seed uint64) seedKind {
	switch {
	case seed%11 == 0:
		return slowSeed
	case seed%5 == 4:
		return linkSeed
	case seed%5 == 3:
		return graySeed
	default:
		return mixedSeed
	}
}

// isSaturatedSeed reports whether a seed tests overload: a few renewals make the leader reject new leases.
// Few seeds do, because a rejected acquire exercises little code. Those with featureIdle never do, because
// its checks must acquire keys.
func isSaturatedSeed(seed uint64) bool {
	if kindOfSeed(seed) == slowSeed || kindOfSeed(seed) == linkSeed {
		return false
	}
	drawn := newRandom(seed, "saturation").IntN(3) == 0
	return drawn && !drawProfile(seed).has(featureIdle)
}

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
