package raftnet

import (
	"math"
	"sync"
	"time"

	"github.com/leasenode/leasenode/internal/base/flow"
	"github.com/leasenode/leasenode/lease"
)

const (
	// loadWindow is the time constant of the average load.
	loadWindow = 2 * time.Second
	// peakWindow is the time constant with which a peak of recurring load fades. A lease that is
	// admitted in a dip stays, so without it the load would ratchet up.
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

// loadKind is what an applied item says about future load.
type loadKind uint8

const (
	// loadNone is work that ends whether or not leases are admitted: a release, an eviction, or the
	// renewal of something lost.
	loadNone loadKind = iota
	// loadAcquire may add a lease.
	loadAcquire
	// loadAttachment is a renewal after which a session extends the lease.
	loadAttachment
	// loadRecurring repeats as long as its session or standalone lease is held.
	loadRecurring
)

// loadKindOf classifies m, which may be nil. Only the outcome shows whether a renewal has attached.
func loadKindOf(m *lease.Mutation, outcome lease.Outcome) loadKind {
	if outcome.Err != nil {
		if code := lease.CodeOf(outcome.Err); code == lease.CodeLost || code == lease.CodeSessionLost {
			return loadNone
		}
	}

	switch {
	case m == nil:
		return loadNone
	case m.Op == lease.OpAcquire:
		return loadAcquire
	case m.Op == lease.OpRenew && m.Session != 0 && outcome.Result.Record.Session == m.Session:
		return loadAttachment
	case m.Op == lease.OpRenew, m.Op == lease.OpOpenSession, m.Op == lease.OpRenewSession:
		return loadRecurring
	default:
		return loadNone
	}
}

// renewalLoad measures the share of the leader's capacity that renewals use. [admission] rejects new leases
// while that share exceeds its limit. It is safe for concurrent use.
//
// The load is a moving average, for each flow, of the time spent on log entries. Time alone would mislead,
// because a slow disk is always busy, even with nearly empty entries. So each entry is weighted by how full
// of renewals it was, or by how late they were if that is more. Lateness rises only when no headroom is
// left, but it also reveals bottlenecks ahead of the proposal queue.
//
// A call for a session adds a fixed load. Its cost lies in request handling, which slows the commits too, so
// its entries look neither full nor late.
//
// An attachment is the renewal that hands a new lease to its session. Late attachments count as load,
// because each new lease needs one. They do not recur, so their load fades sooner than that of other
// renewals.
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

// flowLoads is a load by flow, with its peaks.
type flowLoads struct {
	window time.Duration      // the time constant with which the peaks fade
	flows  map[string]float64 // the average load of each flow
	// peak is that of all flows. In sharedPeak, the heaviest flow counts as at most half of the limit,
	// so that it cannot saturate the cluster for the others.
	peak, sharedPeak float64
	heaviest         string
}

func newRenewalLoad(limits Limits) *renewalLoad {
	return &renewalLoad{
		limit:      limits.RenewalLoad,
		current:    flowLoads{window: loadWindow, flows: map[string]float64{}},
		recurring:  flowLoads{window: peakWindow, flows: map[string]float64{}},
		perSession: limits.RenewalLoad / (float64(limits.SessionRate) * loadWindow.Seconds()),
	}
}

// renewalGroup identifies the renewals in an entry that have the same call and the same kind.
type renewalGroup struct {
	*call
	kind loadKind
}

// countRenewals counts the renewals among items in groups. It returns the cost of all items, in renewals.
func countRenewals(items []*item, groups map[renewalGroup]int) (cost int) {
	for _, it := range items {
		switch {
		case it.call.ttl == 0: // not a renewal
			cost += otherCost
		case it.load == loadNone:
			cost++
		default:
			groups[renewalGroup{it.call, it.load}]++
			cost++
		}
	}
	return cost
}

// lateness returns the delay of the renewals as a multiple of the delay from which they count as late. It is
// negative if they took less than normalCommits commits.
func (g renewalGroup) lateness(now time.Time, commit time.Duration) float64 {
	delay := g.latency(now, commit) - normalCommits*commit
	tolerated := max(g.ttl/lateShare, minLate)
	return float64(delay) / float64(tolerated)
}

// record adds an entry that was just applied. fill is [entryCost.fill], and commit the commit latency.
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

	share := l.entryShareLocked(renewals, now, commit)
	weight := share / float64(cost) // the share of one renewal
	lateLimit := l.lateLimitLocked(share)
	l.applied = now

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

// age raises the peaks to the averages, and lets both fade. limit is [Limits].RenewalLoad.
func (l *flowLoads) age(elapsed time.Duration, limit float64) {
	var total, most float64
	var heaviest string
	kept := decay(elapsed, loadWindow)
	for name, load := range l.flows {
		total += load
		if load > most {
			most, heaviest = load, name
		}
		const negligible = 1e-9
		l.flows[name] = load * kept
		if load*kept < negligible {
			delete(l.flows, name)
		}
	}

	// A peak outlasts its cause. It must not pass to a light flow that is merely the heaviest one left.
	if total >= l.peak || most >= limit {
		l.heaviest = heaviest
	}

	kept = decay(elapsed, l.window)
	l.peak = kept * max(l.peak, total)
	sharedTotal := total - most + min(most, limit/2)
	l.sharedPeak = kept * max(l.sharedPeak, sharedTotal)
}

// peakFor returns the peak that applies to a flow.
func (l *flowLoads) peakFor(name string) float64 {
	if name == l.heaviest {
		return l.peak
	}
	return l.sharedPeak
}

// decay returns the fraction of a value that remains after elapsed, if it fades exponentially with the time
// constant window.
func decay(elapsed, window time.Duration) float64 {
	return math.Exp(-float64(elapsed) / float64(window))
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
