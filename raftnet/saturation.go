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
// The load is a moving average, to which each log entry adds its weight (how long it kept the leader busy) times its
// fill (how full it was). For example, a leader that is always busy with entries that renewals fill to 30% has a load
// of 0.3. If renewals are delayed, their lateness counts instead of the fill, where 1 is the longest tolerable delay.

const (
	// loadWindow is the time constant of the moving average: in that time, past load fades to 1/e.
	loadWindow = 2 * time.Second
	// peakWindow is the time constant with which a peak of recurring load fades. Admission goes by the recent
	// peak of the average. Otherwise every brief dip would let in more leases, which then stay.
	peakWindow = 20 * time.Second
	// loadInterval is the shortest time between two updates of the peaks.
	loadInterval = 100 * time.Millisecond
	// The default [Limits].SessionRate is sessionRatePerCPU for each of at most maxSessionCPUs cores, because
	// not all of the work is parallel. A renewal takes about 180 µs of a 2 GHz core, or twice that with
	// retries, so 1,500 per second use up to 54% of a core.
	sessionRatePerCPU, maxSessionCPUs = 1500, 16
	// Opening a session counts as openCost renewals: one for the request itself, and one in advance for the renewal
	// that will attach a lease to the session. A surge of new holders is thus noticed before their renewals arrive.
	openCost = 2
)

// renewalLoad holds the load of each flow, which is one client's requests. It is safe for concurrent use.
type renewalLoad struct {
	limit      float64 // [Limits].RenewalLoad
	perSession float64 // what one session renewal adds to the average

	mu      sync.Mutex
	applied time.Time // when the latest renewal was applied
	updated time.Time // when the averages and the peaks were last aged
	// The current load includes attachments, the renewals that hand a new lease to its session. Its peaks fade
	// quickly, with loadWindow.
	current flowLoads
	// The recurring load omits them, because they do not repeat. Its peaks fade slowly, with peakWindow.
	recurring flowLoads
}

func newRenewalLoad(limits Limits) *renewalLoad {
	return &renewalLoad{
		limit:     limits.RenewalLoad,
		current:   flowLoads{window: loadWindow, flows: map[string]float64{}},
		recurring: flowLoads{window: peakWindow, flows: map[string]float64{}},
		// At r session renewals per second, the average settles at r × loadWindow × perSession. Choose perSession so
		// that this equals the limit when r is SessionRate.
		perSession: limits.RenewalLoad / (float64(limits.SessionRate) * loadWindow.Seconds()),
	}
}

// record adds the load of an entry that was just applied. fill is the share of its capacity that the entry
// used, and commit is the commit latency.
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
	lateLimit := l.lateLimitLocked(weight)
	entry := entryLoad{
		renewalWeight: weight / float64(totalCost),
		fill:          fill,
		perSession:    l.perSession,
	}

	var worst worstLateness
	for group, count := range renewals {
		late := min(lateLimit, group.lateness(now, commit))
		worst.include(group.kind, late)
		l.addLocked(flow.Of(group.ctx), entry.renewalCharge(group, count, late))
	}
	if worst.all > 0 { // acquires count only while renewals are late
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

// lateLimitLocked returns the highest lateness that counts for an entry of that weight. Under light load, one very
// late entry points to a hiccup, such as a paused process, rather than to overload.
func (l *renewalLoad) lateLimitLocked(weight float64) float64 {
	if l.peakLocked() < l.limit/2 {
		return hiccupLateLimit(weight)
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
