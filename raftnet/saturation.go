package raftnet

import (
	"sync"
	"time"

	"github.com/leasenode/leasenode/internal/base/flow"
)

// This file tells [admission] when to reject new leases, so that the leader can still renew the existing ones.
//
// The "load" is the share of the leader's capacity that renewals use. It is a moving average. Each applied log entry
// adds more to it the longer it kept the leader busy, and the fuller or later it was; see saturation_entry.go.
//
// The "saturation" is the recent peak of the load, divided by the limit. New leases are rejected from 1 on:
//
//	the leader is always busy, with entries that are 30% full   load 0.3
//	the limit is 0.6                                            saturation 0.5

const (
	// loadWindow is the time constant of the moving average: in that time, past load fades to 1/e.
	loadWindow = 2 * time.Second
	// peakWindow is the time constant with which a peak of recurring load fades. Admission goes by the recent
	// peak of the average. Otherwise every brief dip would let in more leases, which then stay.
	peakWindow = 20 * time.Second
	// loadInterval is the shortest time between two updates of the peaks.
	loadInterval = 100 * time.Millisecond
)

// The cost of sessions.
const (
	// sessionRatePerCPU is the default of [Limits].SessionRate for each core. A session renewal takes about 180 µs of a
	// 2 GHz core, or twice that with retries, so 1,500 per second use up to 54% of a core.
	sessionRatePerCPU = 1500
	// maxSessionCPUs limits the cores that count toward that default, because not all of the work is parallel.
	maxSessionCPUs = 16
	// Opening a session counts as openCost renewals: one for the request itself, and one in advance for the renewal
	// that will attach a lease to the session. A surge of new holders is thus noticed before their renewals arrive.
	openCost = 2
)

// renewalLoad tracks the load of each client. A client is called a "flow", and is identified by its authenticated
// identity or its address. renewalLoad is safe for concurrent use.
type renewalLoad struct {
	limit      float64 // [Limits].RenewalLoad
	perSession float64 // what one session renewal adds to the average

	mu      sync.Mutex
	applied time.Time // when the latest renewal was applied
	updated time.Time // when the averages and the peaks were last aged

	// There are two measures of the load, and the higher one counts. They differ in how they treat a lease's first
	// renewal, which attaches it to a session and is never repeated.
	current   flowLoads // includes those renewals; its peaks fade quickly
	recurring flowLoads // omits them; its peaks fade slowly
}

func newRenewalLoad(limits Limits) *renewalLoad {
	// The average holds about one loadWindow of charges. Session renewals at SessionRate must add up to the limit.
	sessionsPerWindow := float64(limits.SessionRate) * loadWindow.Seconds()
	return &renewalLoad{
		limit:      limits.RenewalLoad,
		current:    flowLoads{window: loadWindow, flows: map[string]float64{}},
		recurring:  flowLoads{window: peakWindow, flows: map[string]float64{}},
		perSession: limits.RenewalLoad / sessionsPerWindow,
	}
}

// record adds the load of a log entry that was just applied. items are its mutations, fill is how full it was, from 0
// to 1, and commit is the commit latency: that of this entry, or the recent median if that is higher.
func (l *renewalLoad) record(items []*item, fill float64, commit time.Duration) {
	renewals, totalCost := countRenewals(items)
	if len(renewals) == 0 {
		return // if this entry has delayed renewals, that shows as lateness when their entry is applied
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	l.updateLocked(now)

	weight := entryWeight(renewals, entryTimes{applied: now, previous: l.applied, commit: commit})
	l.applied = now
	entry := entryLoad{
		renewalWeight: weight / float64(totalCost), // totalCost counts all items, in units of one renewal
		fill:          fill,
		perSession:    l.perSession,
	}

	// Charge each client for its renewals. A group has renewals from one call.
	maxLateness := l.maxLatenessLocked(weight)
	var worst worstLateness
	for group, count := range renewals {
		lateness := min(maxLateness, group.lateness(now, commit))
		worst.include(group.kind, lateness)
		charge := entry.renewalCharge(group, count, lateness)
		l.addLocked(flow.Of(group.ctx), charge)
	}

	anyRenewalIsLate := worst.all > 0
	if anyRenewalIsLate { // the acquires compete with the renewals, so they are charged too
		l.chargeAcquiresLocked(items, entry.acquireCharge(worst))
	}
}

func (l *renewalLoad) chargeAcquiresLocked(items []*item, each loadCharge) {
	for _, it := range items {
		if it.load == loadAcquire {
			l.addLocked(flow.Of(it.call.ctx), each)
		}
	}
}

func (l *renewalLoad) addLocked(flowName string, charge loadCharge) {
	l.current.flows[flowName] += charge.current
	if charge.recurring != 0 {
		l.recurring.flows[flowName] += charge.recurring
	}
}

// maxLatenessLocked returns the highest lateness that counts for an entry of that weight. Under light load, one very
// late entry points to a hiccup, such as a paused process, rather than to overload.
func (l *renewalLoad) maxLatenessLocked(weight float64) float64 {
	isLightLoad := l.peakLocked() < l.limit/2
	if isLightLoad {
		return hiccupLateLimit(weight)
	}
	return maxLate
}

func (l *renewalLoad) peakLocked() float64 { return max(l.current.peak, l.recurring.peak) }

// updateLocked lets the averages and the peaks fade for the time since the last update.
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
