package raftnet

import (
	"context"
	"math"
	"sync"
	"time"

	"github.com/leasenode/leasenode/internal/base/flow"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/raftnet/internal/failover"
)

// This file measures how late the leader's own work is. It assumes nothing about the leader's capacity.
//
// A leader that is short of CPU is late before it has even read a request, so the request cannot show that. Instead, a
// "probe" sleeps briefly and then yields, as long as renewals arrive. Any extra time that this takes is its "delay".
//
// The "load" is the fraction of recent time in which the leader was late because of renewals:
//
//   - A probe's delay counts by the share of the recent requests that will recur. A flood of acquires delays the probe
//     too, but it slows itself down, and rejecting it would protect nobody.
//   - The time in which renewals are overdue counts in full, whatever has delayed them. With many cores, the log can be
//     the bottleneck while the probe is on time.
//
// The "saturation" is the load divided by [Limits].RenewalLoad. From 1 on, [admission] rejects new leases.

const (
	// probeSleep is how long a probe sleeps. Even on an idle node, Go's timers fire up to timerResolution later.
	probeSleep      = 10 * time.Millisecond
	timerResolution = time.Millisecond
	// loadWindow is the time in which a measurement fades to 1/e. It spans the waves in which holders with the default
	// TTL renew if they have started together.
	loadWindow = 4 * time.Second
	// One delay counts for at most maxHiccup more than all recent ones together, so that a pause of the process is not
	// taken for overload.
	maxHiccup = 150 * time.Millisecond
	// Opening a session counts as openWeight renewals, because it announces them. A surge of new holders is thus
	// noticed before it begins to renew.
	openWeight = 4
	// Rejected callers retry at no more than 1/retryShare of the rate of requests that saturates the leader.
	retryShare = 8
	// Up to quietRequests in a loadWindow cannot saturate a leader that is on time. They get at most one probe per
	// quietInterval, as an idle leader's ticks do.
	quietRequests = 40
	quietInterval = time.Second
)

// demand is what one call asks of the leader, in mutations or reads.
type demand struct {
	flow      string // the client
	requests  int
	recurring int // those that repeat for as long as a session or a standalone lease is held
}

// loadAverage holds the recent measurements, which all fade with loadWindow. It reads no clock.
type loadAverage struct {
	updated   time.Time
	overdueAt time.Time // when renewals were last overdue
	probedAt  time.Time

	load  float64
	delay float64 // the peak of the probes' delays, in nanoseconds

	requests, recurring float64
	// heaviest is the flow with most of the requests, if there is one. It has about lead requests more than all others
	// together (Boyer and Moore's majority vote).
	heaviest string
	lead     float64
}

// decay returns the fraction of a measurement that remains after elapsed.
func decay(elapsed time.Duration) float64 { return math.Exp(-float64(elapsed) / float64(loadWindow)) }

// advance moves the time forward to now. The other methods apply to that time.
func (a *loadAverage) advance(now time.Time) {
	kept := decay(now.Sub(a.updated))
	a.updated = now
	a.load *= kept
	a.delay *= kept
	a.requests *= kept
	a.recurring *= kept
	a.lead *= kept
}

func (a *loadAverage) addDemand(d demand) {
	a.requests += float64(d.requests)
	a.recurring += float64(d.recurring)
	if d.flow == a.heaviest {
		a.lead += float64(d.requests)
		return
	}
	a.lead -= float64(d.requests)
	if a.lead < 0 {
		a.heaviest, a.lead = d.flow, -a.lead
	}
}

// addProbe records the delay of a probe that has just ended.
func (a *loadAverage) addProbe(delay time.Duration) {
	a.probedAt = a.updated
	a.delay = max(a.delay, float64(min(delay, failover.MaxCPUDelay)))
	a.addLateTime(delay, a.shareOf(a.recurring))
}

// needsProbe reports whether a renewal that has just arrived is worth the wake-up of a probe.
func (a *loadAverage) needsProbe() bool {
	return a.requests > quietRequests || a.delay >= float64(timerResolution) || a.updated.Sub(a.probedAt) >= quietInterval
}

// addOverdue records that a renewal has just been applied, after waiting for too long.
func (a *loadAverage) addOverdue(waited time.Duration) {
	a.addLateTime(waited, 1)
	a.overdueAt = a.updated
}

func (a *loadAverage) addLateTime(late time.Duration, share float64) {
	late = min(late, a.updated.Sub(a.overdueAt)) // the time until overdueAt is already counted
	late = min(late, maxHiccup+time.Duration(a.load*float64(loadWindow)))
	a.load = min(1, a.load+share*(1-decay(late)))
}

func (a *loadAverage) shareOf(requests float64) float64 {
	if a.requests == 0 {
		return 0
	}
	return requests / a.requests
}

// loadFor returns the load that applies to the named flow. One heavy flow must not lock out the others. If it sends 90%
// of the requests, its lead is 80%, and only the remaining 20% of the load apply to them.
func (a *loadAverage) loadFor(name string) float64 {
	if name == a.heaviest {
		return a.load
	}
	return a.load * (1 - a.shareOf(a.lead))
}

// loadMeter keeps a [loadAverage] up to date. It is safe for concurrent use.
type loadMeter struct {
	limit     float64       // [Limits].RenewalLoad
	requested chan struct{} // see probe

	mu      sync.Mutex
	average loadAverage
}

func newLoadMeter(limits Limits) *loadMeter {
	return &loadMeter{limit: limits.RenewalLoad, requested: make(chan struct{}, 1)}
}

// probeLoop runs the requested probes one at a time, until ctx is done. It wakes no idle node.
func (m *loadMeter) probeLoop(ctx context.Context, yield func()) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-m.requested:
		}
		due := time.Now().Add(probeSleep + timerResolution)
		select {
		case <-ctx.Done():
			return
		case <-time.After(probeSleep):
		}
		yield() // a goroutine that a timer wakes skips the run queue, in which requests wait
		delay := max(0, time.Since(due))
		m.with(func(a *loadAverage) { a.addProbe(delay) })
	}
}

// with calls use with the current average.
func (m *loadMeter) with(use func(*loadAverage)) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.average.advance(time.Now())
	use(&m.average)
}

// count records a call with that many requests, of which some recur.
func (m *loadMeter) count(ctx context.Context, requests, recurring int) {
	d := demand{flow: flow.Of(ctx), requests: requests, recurring: recurring}
	m.with(func(a *loadAverage) {
		a.addDemand(d)
		if recurring > 0 && a.needsProbe() {
			m.probe()
		}
	})
}

// probe asks for one more probe. It does not block.
func (m *loadMeter) probe() { wakeup.Signal(m.requested) }

// recordEntry looks for overdue renewals among the items of an entry that was just applied. commit is the commit
// latency.
func (m *loadMeter) recordEntry(items []*item, commit time.Duration) {
	now := time.Now()
	var longest time.Duration
	for _, it := range items {
		longest = max(longest, it.call.overdueWait(now, commit))
	}
	if longest > 0 {
		m.with(func(a *loadAverage) { a.addOverdue(longest) })
	}
}

// A renewal is overdue if it takes longer than normalCommits commits, plus 1/lateShare of its TTL or minLate. So a slow
// disk or link alone makes none overdue.
const (
	normalCommits = 4
	lateShare     = 20
	minLate       = 100 * time.Millisecond
)

// overdueWait returns how long c has waited if it is an overdue renewal, and otherwise 0. Lingering is deliberate, and
// does not count.
func (c *call) overdueWait(now time.Time, commit time.Duration) time.Duration {
	if c.ttl == 0 {
		return 0
	}
	waited := min(now.Sub(c.arrived), now.Sub(c.lingerUntil))
	if waited < normalCommits*commit+max(c.ttl/lateShare, minLate) {
		return 0
	}
	return waited
}

func (m *loadMeter) current() (average loadAverage) {
	m.with(func(a *loadAverage) { average = *a })
	return average
}

// cpuDelay returns the recent peak of the time for which this node's work has waited for a CPU, up to
// [failover.MaxCPUDelay].
func (m *loadMeter) cpuDelay() time.Duration { return time.Duration(m.current().delay) }

// saturation returns the load as a multiple of its limit.
func (m *loadMeter) saturation() float64 { return m.current().load / m.limit }

// saturationFor returns the saturation that applies to the acquires of the named flow.
func (m *loadMeter) saturationFor(name string) float64 {
	average := m.current()
	return average.loadFor(name) / m.limit
}

// retrySpacing returns the time between the retries of rejected callers. For example, a leader that serves 4,000
// requests per second at a saturation of 2 can sustain about 2,000. It then allows 250 retries per second.
func (m *loadMeter) retrySpacing() time.Duration {
	average := m.current()
	perRequest := float64(loadWindow) / max(1, average.requests)
	return time.Duration(min(retryShare*perRequest*average.load/m.limit, float64(minRetryAfter)))
}
