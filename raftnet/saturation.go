package raftnet

import (
	"sync"
	"time"

	"github.com/leasenode/leasenode/internal/base/flow"
)

const (
	// loadWindow is the time constant of the average load.
	loadWindow = 2 * time.Second
	// peakWindow is the time constant with which a peak of recurring load fades. Admission follows the peak,
	// because leases that were admitted in each brief dip of the average would stay, and add up.
	peakWindow = 20 * time.Second
	// loadInterval is the shortest time between two updates of the peaks.
	loadInterval = 100 * time.Millisecond
	// maxEntryTime limits the weight of one entry, so that a stall is not taken for load.
	maxEntryTime = time.Second
	// otherCost is the approximate cost of any other mutation, in renewals.
	otherCost = 4
	// A renewal is late if it takes normalCommits commits plus one lateShare of its TTL, or plus
	// minLate if that is more.
	normalCommits = 4
	lateShare     = 20
	minLate       = 100 * time.Millisecond
	// maxLate is the highest weight of late renewals. It exceeds 1, so that admission closes
	// well within loadWindow.
	maxLate = 2
	// sessionRatePerCPU and maxSessionCPUs give the default [Limits].SessionRate. A renewal takes about
	// 180 µs of a 2 GHz core, retries can double that, and not all of the work is parallel.
	sessionRatePerCPU, maxSessionCPUs = 1500, 16
	// openCost is the load of opening a session, in renewals. It includes the attachment that follows,
	// because admission must close before the first renewals of new holders arrive.
	openCost = 2
)

// renewalLoad measures the share of the leader's capacity that renewals use. [admission] rejects new leases
// while that share exceeds its limit, so that the existing ones can still be renewed. It is safe for concurrent
// use.
//
// The load is a moving average of the time spent on log entries, for each flow (a client; see package flow).
// Time alone would mislead, because a slow disk is always busy, even with nearly empty entries. So an entry's
// time is weighted by the larger of two measures:
//
//   - Fill: how much of the entry's capacity the renewals used.
//   - Lateness: how long they were delayed. It rises only when no headroom is left, but it also reveals
//     bottlenecks ahead of the proposal queue.
//
// For example, if the leader commits all the time, and punctual renewals fill 30% of each entry, the load
// approaches 0.3. With a limit of 0.6, that is a "saturation" of 0.5.
//
// A call for a session adds a fixed load. Its cost lies in request handling, which slows the commits too, so
// its entries look neither full nor late.
//
// An attachment is the renewal that hands a new lease to its session. Late attachments count as load, because
// each new lease needs one. They do not recur, so their load fades sooner than that of other renewals.
type renewalLoad struct {
	limit      float64 // [Limits].RenewalLoad
	perSession float64 // what one session renewal adds to the average

	mu      sync.Mutex
	applied time.Time // when the latest renewal was applied
	updated time.Time // when the averages and the peaks were last aged
	// current is the whole load. Its peaks fade quickly, with loadWindow.
	current flowLoads
	// recurring is the part of current that will repeat. Its peaks fade slowly, with peakWindow.
	recurring flowLoads
}

func newRenewalLoad(limits Limits) *renewalLoad {
	return &renewalLoad{
		limit:      limits.RenewalLoad,
		current:    flowLoads{window: loadWindow, flows: map[string]float64{}},
		recurring:  flowLoads{window: peakWindow, flows: map[string]float64{}},
		perSession: limits.RenewalLoad / (float64(limits.SessionRate) * loadWindow.Seconds()),
	}
}

// record adds the load of an entry that was just applied. fill is the share of its capacity that the entry
// used, and commit is the commit latency.
func (l *renewalLoad) record(items []*item, fill float64, commit time.Duration) {
	renewals := map[renewalGroup]int{}
	cost := countRenewals(items, renewals)
	if len(renewals) == 0 {
		return // if this entry has delayed renewals, that time counts with their entry
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	l.updateLocked(now)

	// Divide the entry's time among its items.
	share := l.entryShareLocked(renewals, now, commit)
	weight := share / float64(cost) // the share of one renewal
	lateLimit := l.lateLimitLocked(share)
	l.applied = now

	// Charge each group of renewals to its flow. An attachment counts only by its lateness.
	var worstLate, worstRecurringLate float64
	for group, count := range renewals {
		name := flow.Of(group.ctx)
		late := min(lateLimit, group.lateness(now, commit))
		load := weight * float64(count) * max(0, late)
		if group.kind == loadRecurring {
			fillLoad := weight * float64(count) * min(1, fill)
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
			l.current.flows[name] += weight * otherCost * worstLate
			l.recurring.flows[name] += weight * otherCost * worstRecurringLate
		}
	}
}

// entryShareLocked returns the weight of an entry in the moving average, from 0 to 1. It follows from the
// time that its slowest renewal took, without the time that the previous entry has accounted for.
func (l *renewalLoad) entryShareLocked(renewals map[renewalGroup]int, now time.Time, commit time.Duration) float64 {
	var slowest time.Duration
	for group := range renewals {
		slowest = max(slowest, group.latency(now, commit))
	}
	busy := min(slowest, now.Sub(l.applied), maxEntryTime)
	return 1 - decay(busy, loadWindow)
}

// lateLimitLocked returns the highest lateness that counts for an entry with that share.
func (l *renewalLoad) lateLimitLocked(share float64) float64 {
	if l.peakLocked() < l.limit/2 {
		// Under light load, a late entry counts no more than a full one that took maxEntryTime.
		maxShare := 1 - decay(maxEntryTime, loadWindow)
		return min(maxLate, maxShare/share)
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

// saturationFor returns the saturation that applies to the acquires of a flow.
func (l *renewalLoad) saturationFor(name string) float64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.updateLocked(time.Now())
	return max(l.current.peakFor(name), l.recurring.peakFor(name)) / l.limit
}
