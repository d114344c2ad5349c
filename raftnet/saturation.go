package raftnet

import (
	"sync"
	"time"

	"github.com/leasenode/leasenode/internal/base/flow"
)

// This file measures the "load": the share of the leader's capacity that renewals use. The "saturation" is the
// load divided by its limit. From a saturation of 1 on, [admission] rejects new leases, so that the existing
// ones can still be renewed.
//
// The proposer reports each applied log entry to [renewalLoad.record]. The load is a moving average of the time
// spent on those entries. Time alone would mislead, because a slow disk is always busy, even with nearly empty
// entries. So an entry's time is multiplied by the larger of two measures:
//
//   - Fill: how much of the entry's capacity the renewals used, from 0 to 1.
//   - Lateness: how long they were delayed, where 1 is the longest tolerable delay. It rises only when no
//     headroom is left, but it also reveals bottlenecks ahead of the proposal queue.
//
// For example, if the leader commits all the time, and punctual renewals fill 30% of each entry, the load
// approaches 0.3. With a limit of 0.6, that is a saturation of 0.5.
//
// Two kinds of renewals are special:
//
//   - Opening or renewing a session adds a fixed load as well. Each is a request of its own, and handling that
//     costs CPU time that shows neither as fill nor as lateness.
//   - An attachment, the renewal that hands a new lease to its session, happens only once per lease. It counts
//     only if it is late, and is forgotten sooner than the "recurring" load of other renewals.

const (
	// loadWindow is the time constant of the moving average: in that time, past load fades to 1/e.
	loadWindow = 2 * time.Second
	// peakWindow is the time constant with which a peak of recurring load fades. Admission goes by the recent
	// peak of the average. Otherwise every brief dip would let in more leases, which then stay.
	peakWindow = 20 * time.Second
	// loadInterval is the shortest time between two updates of the peaks.
	loadInterval = 100 * time.Millisecond
	// maxEntryTime limits the weight of one entry, so that a stall is not taken for load.
	maxEntryTime = time.Second
	// A mutation that is not a renewal costs about as much as otherCost renewals.
	otherCost = 4
	// maxLate is the highest lateness that counts. It exceeds 1, so that severe delays drive the average to its
	// limit well within loadWindow.
	maxLate = 2
	// The default [Limits].SessionRate is sessionRatePerCPU for each of at most maxSessionCPUs cores, because
	// not all of the work is parallel. A renewal takes about 180 µs of a 2 GHz core, or twice that with
	// retries, so 1,500 per second use up to 54% of a core.
	sessionRatePerCPU, maxSessionCPUs = 1500, 16
	// Opening a session counts as openCost renewals: itself, and in advance the attachment that follows. A
	// surge of new holders is thus noticed before their first renewals arrive.
	openCost = 2
)

// renewalLoad holds the load of each flow, which is one client's requests. It is safe for concurrent use.
type renewalLoad struct {
	limit      float64 // [Limits].RenewalLoad
	perSession float64 // what one session renewal adds to the average

	mu      sync.Mutex
	applied time.Time // when the latest renewal was applied
	updated time.Time // when the averages and the peaks were last aged
	// The current load includes attachments. Its peaks fade quickly, with loadWindow.
	current flowLoads
	// The recurring load omits them, because they do not repeat. Its peaks fade slowly, with peakWindow.
	recurring flowLoads
}

func newRenewalLoad(limits Limits) *renewalLoad {
	return &renewalLoad{
		limit:     limits.RenewalLoad,
		current:   flowLoads{window: loadWindow, flows: map[string]float64{}},
		recurring: flowLoads{window: peakWindow, flows: map[string]float64{}},
		// A steady rate adds up to rate × loadWindow × perSession, which reaches the limit at SessionRate.
		perSession: limits.RenewalLoad / (float64(limits.SessionRate) * loadWindow.Seconds()),
	}
}

// record adds the load of an entry that was just applied. fill is the share of its capacity that the entry
// used, and commit is the commit latency.
func (l *renewalLoad) record(items []*item, fill float64, commit time.Duration) {
	renewals := map[renewalGroup]int{}          // filled by countRenewals, with a count for each call and kind
	totalCost := countRenewals(items, renewals) // of all items, counted in renewals
	if len(renewals) == 0 {
		return // if this entry has delayed renewals, that shows as lateness when their entry is applied
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	l.updateLocked(now)

	// Divide the entry's time among its items.
	entryWeight := l.entryWeightLocked(renewals, now, commit)
	renewalWeight := entryWeight / float64(totalCost)
	lateLimit := l.lateLimitLocked(entryWeight)
	l.applied = now

	// Charge each group of renewals to its flow. An attachment counts only by its lateness.
	var worstLate, worstRecurringLate float64
	for group, count := range renewals {
		name := flow.Of(group.ctx)
		late := min(lateLimit, group.lateness(now, commit))
		load := renewalWeight * float64(count) * max(0, late)
		if group.kind == loadRecurring {
			fillLoad := renewalWeight * float64(count) * min(1, fill)
			load = max(load, fillLoad) + l.perSession*float64(group.sessionCost)
			l.recurring.flows[name] += load
			worstRecurringLate = max(worstRecurringLate, late)
		}
		l.current.flows[name] += load
		worstLate = max(worstLate, late)
	}

	// While renewals are late, acquires count as load too. Otherwise a surge of acquires would lower the
	// renewals' share of each entry, and so hide the overload that it causes.
	for _, it := range items {
		if worstLate > 0 && it.load == loadAcquire {
			name := flow.Of(it.call.ctx)
			l.current.flows[name] += renewalWeight * otherCost * worstLate
			l.recurring.flows[name] += renewalWeight * otherCost * worstRecurringLate
		}
	}
}

// entryWeightLocked returns the weight of an entry in the moving average, from 0 to 1. For example, an entry
// that kept the leader busy for 20 ms weighs about 20 ms / loadWindow = 0.01.
//
// The busy time is the latency of the entry's slowest renewal. It reaches back no further than to the previous
// entry with renewals, so that no time counts twice.
func (l *renewalLoad) entryWeightLocked(renewals map[renewalGroup]int, now time.Time, commit time.Duration) float64 {
	var slowest time.Duration
	for group := range renewals {
		slowest = max(slowest, group.latency(now, commit))
	}
	busy := min(slowest, now.Sub(l.applied), maxEntryTime)
	return 1 - decay(busy, loadWindow)
}

// lateLimitLocked returns the highest lateness that counts for an entry of that weight.
//
// Under light load, one very late entry points to a hiccup, such as a paused process, rather than to overload.
// It then adds no more load than a full entry that took maxEntryTime. That is 0.39, which is below the default
// limit of 0.55.
func (l *renewalLoad) lateLimitLocked(entryWeight float64) float64 {
	if l.peakLocked() < l.limit/2 {
		maxWeight := 1 - decay(maxEntryTime, loadWindow)
		return min(maxLate, maxWeight/entryWeight)
	}
	return maxLate
}

func (l *renewalLoad) peakLocked() float64 { return max(l.current.peak, l.recurring.peak) }

// updateLocked ages the averages and the peaks.
func (l *renewalLoad) updateLocked(now time.Time) {
	elapsed := now.Sub(l.updated)
	if elapsed < loadInterval {
		return
	}
	l.updated = now
	l.current.age(elapsed, l.limit)
	l.recurring.age(elapsed, l.limit)
}

// saturation returns the load as a multiple of the limit.
func (l *renewalLoad) saturation() float64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.updateLocked(time.Now())
	return l.peakLocked() / l.limit
}

// saturationFor returns the saturation that applies to the acquires of the named flow. If one flow causes most
// of the load, the others get a lower value, and may still acquire: see [flowLoads].
func (l *renewalLoad) saturationFor(name string) float64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.updateLocked(time.Now())
	return max(l.current.peakFor(name), l.recurring.peakFor(name)) / l.limit
}
