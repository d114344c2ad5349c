package ondemand

import (
	"cmp"
	"math"
	"slices"
	"time"
)

// This file has the placement decisions, without locks, clocks or I/O: when a replica has too many keys, how fast
// it gives them away, and when it stops taking keys because they fail on it. The [placer] acts on them at every
// tick, five times per second.

// loads holds the key counts of this replica, and of the peers that can take more keys.
type loads struct {
	own   int
	peers []load
	// rivals take no keys, but count toward the mean.
	rivals []load
}

type load struct {
	name string
	keys int
}

// least returns the peer with the fewest keys. There must be one.
func (l loads) least() load {
	return slices.MinFunc(l.peers, func(a, b load) int { return cmp.Compare(a.keys, b.keys) })
}

func (l loads) mean() float64 {
	total := l.own
	for _, p := range l.peers {
		total += p.keys
	}
	for _, p := range l.rivals {
		total += p.keys
	}
	return float64(total) / float64(1+len(l.peers)+len(l.rivals))
}

// share returns the most keys that a replica has if all are balanced.
func (l loads) share() int { return int(math.Ceil(l.mean())) }

// leadLimits are the thresholds of [loads.leadExceeds].
type leadLimits struct {
	keys   int
	ofMean float64 // a fraction of the mean key count
}

// leadExceeds reports whether this replica is above the mean, and its "lead" exceeds both limits. The lead is how
// many more keys it has than the peer with the fewest. For example, with 110 keys here and peers with 100 and 90, the
// lead is 20 keys, or 0.2 of the mean.
//
// A replica at or below the mean gives no keys away, because it would have to get others back later.
func (l loads) leadExceeds(limits leadLimits) bool {
	if float64(l.own) <= l.mean() {
		return false
	}
	lead := l.own - l.least().keys
	return lead > limits.keys && float64(lead) > limits.ofMean*l.mean()
}

// startsBalancing reports whether this replica is far enough ahead to start moving keys.
func (l loads) startsBalancing() bool { return l.leadExceeds(leadLimits{keys: 1, ofMean: 0.15}) }

// continuesBalancing reports whether balancing, once started, has more to do. The lower threshold keeps
// a few new keys from starting it again.
func (l loads) continuesBalancing() bool { return l.leadExceeds(leadLimits{keys: 1, ofMean: 0.05}) }

// assignsNewKeys reports whether a free key should start on a peer, so that it need not move later.
// A lead of a few keys does not count, because a local start is faster.
func (l loads) assignsNewKeys() bool { return l.leadExceeds(leadLimits{keys: 8, ofMean: 0.08}) }

// pace is how many keys balancing moves per tick: 10, plus 1 % of this replica's.
func (l loads) pace() int { return 10 + l.own/100 }

// cuttingPace is how many of the keys that move in one tick may have long requests or streams: 1, plus 0.5 % of this
// replica's keys. A move may cut the clients of such a key, which then all reconnect at once.
func (l loads) cuttingPace() int { return 1 + l.own/200 }

// isKeyCountStale reports whether this replica's key count has changed enough to publish it again.
func isKeyCountStale(published, current int) bool {
	const tolerancePercent = 2
	difference := max(published-current, current-published)
	return 100*difference > tolerancePercent*current
}

const (
	// suspectKeys is how many different keys must fail in a row to make a replica suspect.
	suspectKeys = 3
	// The limits of the delay between the attempts of a suspect replica.
	minStartBackoff = 5 * time.Second
	maxStartBackoff = time.Minute
	// workTrial is how long [Config.Work] must run for the start to count as a success.
	workTrial = 5 * time.Second
	// maxStepTime is how long work can have run for that time to count as its timeout. Older work has been healthy.
	maxStepTime = 35 * time.Second
)

// failureRecord distinguishes a replica that cannot start any key, as with a full disk, from a key that no replica
// can start.
//
// A suspect replica takes only keys that are
// known to work because they run on a peer, one at a time, and with a growing delay after each failure. Any
// successful start resets the record to its zero value.
type failureRecord struct {
	failed  []string      // the different keys that have failed since the last success
	backoff time.Duration // the latest delay
	retryAt time.Duration // when the replica accepts a key again

	// Work that waits for a lost dependency looks healthy until its timeout. So a listed key must outlast the work that
	// has failed, and the replica accepts no other meanwhile.
	workTime   time.Duration
	trialUntil time.Duration
}

// noteWork records how long work has run before it failed.
func (s *failureRecord) noteWork(d time.Duration) {
	if d <= maxStepTime {
		s.workTime = max(s.workTime, d)
	}
}

// beginTrial returns how long the work of a key must run to count as a success.
func (s *failureRecord) beginTrial(isListed bool, now time.Duration) time.Duration {
	if !isListed || !s.suspect() {
		return workTrial
	}
	trial := 2 * max(workTrial, s.workTime)
	s.trialUntil = now + trial
	return trial
}

func (s *failureRecord) suspect() bool { return len(s.failed) == suspectKeys }

// fail records that key has failed. If that makes the replica suspect, the first delay begins.
func (s *failureRecord) fail(key string, now time.Duration) {
	s.trialUntil = 0
	if !s.suspect() && !slices.Contains(s.failed, key) {
		s.failed = append(s.failed, key)
		s.backOff(now) // does nothing until suspectKeys keys have failed
	}
}

// backOff begins the next delay, which is twice the previous one. It does nothing unless the replica is suspect and
// the previous delay is over.
func (s *failureRecord) backOff(now time.Duration) {
	if s.suspect() && now >= s.retryAt {
		s.backoff = min(max(minStartBackoff, 2*s.backoff), maxStartBackoff)
		s.retryAt = now + s.backoff
	}
}
