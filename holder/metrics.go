package holder

import (
	"maps"
	"time"

	"github.com/leasenode/leasenode/holder/internal/core"
	"github.com/leasenode/leasenode/lease"
)

// Metrics is a snapshot of a holder for monitoring. Package holdermetrics exports it to Prometheus.
type Metrics struct {
	// Held is the number of leases that are held. Unlike [Stats.Leases], it excludes fenced ones.
	Held int
	// MinRemaining is the shortest [Lease.Remaining] of those leases, or 0 if there are none.
	MinRemaining time.Duration
	// Fences counts, by cause, how often a held lease reached its deadline or was lost. A lease
	// that is lost while fenced does not count again.
	Fences map[lease.FenceCause]uint64
	// RenewalLatency has the duration of each renewal request, including retries and failures.
	// A batch, or a renewal of the session, is one request.
	RenewalLatency Histogram
}

// Histogram is a distribution of durations.
type Histogram struct {
	Count uint64
	Sum   time.Duration
	// Buckets maps an upper bound to the number of durations that did not exceed it.
	Buckets map[time.Duration]uint64
}

// Metrics returns a snapshot. Unlike [Holder.Stats], it takes time linear in the number of leases.
func (h *Holder) Metrics() Metrics {
	var m Metrics
	var leases []*core.Lease
	h.step(func(c *core.Core) {
		leases = c.Leases()
		m.Fences, m.RenewalLatency = h.recorder.snapshot()
	})
	for _, l := range leases {
		if left := leaseOf(l).Remaining(); left > 0 {
			m.Held++
			if m.Held == 1 || left < m.MinRemaining {
				m.MinRemaining = left
			}
		}
	}
	return m
}

// recorder accumulates the cumulative part of [Metrics]. The holder's mutex guards it.
type recorder struct {
	changes Stats // only the counters of grants and state transitions
	fences  map[lease.FenceCause]uint64

	// The histogram of renewal latencies.
	count   uint64
	sum     time.Duration
	buckets [15]uint64 // their bounds double, from 1 ms to about 16 s
}

func bucketBound(i int) time.Duration { return time.Millisecond << i }

// observeChange counts the transition of a lease that was in state from.
func (r *recorder) observeChange(from State, to Change) {
	switch to.State {
	case StateHeld:
		if from == StateFenced {
			r.changes.Resumed++
		} else {
			r.changes.Acquired++
		}
	case StateFenced:
		r.changes.Fenced++
	case StateLost:
		r.changes.Lost++
	case StateReleasing:
		r.changes.Releasing++
	case StateReleased:
		r.changes.Released++
	case StateClosed:
		r.changes.Closed++
	}
	if from == StateHeld && (to.State == StateFenced || to.State == StateLost) {
		r.observeFence(to.Fence.Cause)
	}
}

func (r *recorder) observeFence(cause lease.FenceCause) {
	if r.fences == nil {
		r.fences = map[lease.FenceCause]uint64{}
	}
	r.fences[cause]++
}

func (r *recorder) observeRenewal(latency time.Duration) {
	r.count++
	r.sum += latency
	for i := range r.buckets {
		if latency <= bucketBound(i) {
			r.buckets[i]++
		}
	}
}

func (r *recorder) snapshot() (map[lease.FenceCause]uint64, Histogram) {
	latency := Histogram{Count: r.count, Sum: r.sum, Buckets: map[time.Duration]uint64{}}
	for i, n := range r.buckets {
		latency.Buckets[bucketBound(i)] = n
	}
	return maps.Clone(r.fences), latency
}
