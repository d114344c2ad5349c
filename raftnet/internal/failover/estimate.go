package failover

import (
	"cmp"
	"math"
	"slices"
	"time"
)

// Window holds the latest three samples of a duration: enough to ignore an outlier, and few enough
// to follow a change when each sample takes seconds. The zero value is empty. It is not safe for
// concurrent use.
type Window struct {
	samples [3]time.Duration
	count   int
}

// Add records a sample.
func (w *Window) Add(d time.Duration) {
	w.samples[w.count%len(w.samples)] = d
	w.count++
}

// Count returns the number of samples that were ever added.
func (w Window) Count() int { return w.count }

// Min returns the lowest sample, or 0 until the window is full.
func (w Window) Min() time.Duration { return slices.Min(w.samples[:]) }

// Max returns the highest sample, or 0 if there is none.
func (w Window) Max() time.Duration { return slices.Max(w.samples[:]) }

// Median returns the median sample, or 0 if there is none.
func (w Window) Median() time.Duration {
	n := min(w.count, len(w.samples))
	slices.Sort(w.samples[:n])
	return w.samples[n/2]
}

const (
	peakHalfLife = 30 * time.Second
	// A node forgets its own stalls quickly, because raft's timeouts do not replace a stalled leader.
	// If its disk is still slow, the next probe shows that.
	stallHalfLife = time.Second
)

// peak is a maximum that decays exponentially.
type peak struct {
	value    time.Duration
	at       time.Time
	halfLife time.Duration // 0 means peakHalfLife
}

func (p *peak) get() time.Duration {
	return time.Duration(float64(p.value) * math.Exp2(-time.Since(p.at).Seconds()/cmp.Or(p.halfLife, peakHalfLife).Seconds()))
}

func (p *peak) add(d time.Duration) {
	if d > p.get() {
		p.value, p.at = d, time.Now()
	}
}

// stallBackoff sets the threshold for a leader's stall to twice the longest recent one. A cause that
// no election can remove, such as a long transfer to a quorum, then ends only a few terms.
type stallBackoff struct {
	earlier peak
	// stalled is the latest sample of the current stall. The threshold does not decay while that
	// lasts, or a long transfer would never finish.
	stalled, threshold time.Duration
}

// observe records for how long the leader is stalled now: 0 without a leader. One stall at most
// doubles the threshold, which is at least floor.
func (b *stallBackoff) observe(stalled, floor time.Duration) {
	if stalled < b.stalled || stalled == 0 {
		b.earlier.add(min(b.stalled, b.threshold))
		b.threshold = max(floor, 2*b.earlier.get())
	}
	b.stalled = stalled
}
