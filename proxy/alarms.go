package proxy

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"golang.org/x/time/rate"

	"github.com/leasenode/leasenode/proxy/internal/alarm"
	"github.com/leasenode/leasenode/proxy/internal/core"
)

// This file has what the two parts of --alarm share: alarm_calls.go calls the application for the tenants that are here,
// and alarm_waker.go starts those that have no owner. Package alarm decides when.

const (
	// maxAlarmTasks limits the starts, the first calls and the repeated calls in progress, each by itself. A task counts
	// only for alarmSlotTime, so that those that hang do not block the rest.
	maxAlarmTasks = 32
	alarmSlotTime = time.Second

	// Each processor gets alarmBudget units of work a second. A call takes one, and a start alarmStartCost. While clients
	// are sending requests, everything takes alarmYield times as much, which leaves them most of the CPU.
	alarmBudget    = 400
	alarmStartCost = 4
	alarmYield     = 8
	// alarmBurst is enough for the tenants of a small replica that was lost.
	alarmBurst = 128 * alarmStartCost * alarmYield

	// maxAlarmSleep limits a wait for a time of day, which the timers do not follow if the clock is set.
	maxAlarmSleep = time.Minute
)

// alarms is the state of --alarm, and outlives restarts of the application. It is safe for concurrent use.
type alarms struct {
	*proxy
	startSlots, callSlots, retrySlots semaphore
	budget                            *rate.Limiter
	requestAt                         atomic.Int64 // when a client's request last arrived
	results                           *prometheus.CounterVec
	lateness                          prometheus.Histogram

	reminded chan struct{} // wakes startLoop
	isWaker  atomic.Bool
	wasFull  atomic.Bool // a start has found no room since the waker last looked
	waking   sync.Map    // the keys that are being started for a note, each with the context of that claim

	mu    sync.Mutex
	queue alarm.Queue
	due   map[*tenant]time.Time // the first alarm of each tenant here that has one
}

// These are the values of the label "result".
const (
	alarmDone     = "done"
	alarmStillDue = "still_due"
	alarmFailed   = "failed"
)

func newAlarms(p *proxy) *alarms {
	a := &alarms{
		proxy:      p,
		startSlots: make(semaphore, maxAlarmTasks),
		callSlots:  make(semaphore, maxAlarmTasks),
		retrySlots: make(semaphore, maxAlarmTasks),
		budget:     rate.NewLimiter(rate.Limit(alarmBudget*p.system.processors), alarmBurst),
		reminded:   make(chan struct{}, 1),
		due:        map[*tenant]time.Time{},
	}
	a.requestAt.Store(int64(core.LongAgo))
	factory := promauto.With(p.metrics)
	a.results = factory.NewCounterVec(prometheus.CounterOpts{
		Name: "leasenode_proxy_alarm_calls_total",
		Help: "Requests to the path of --alarm, by their effect on the alarms that were due.",
	}, []string{"result"})
	for _, result := range []string{alarmDone, alarmStillDue, alarmFailed} {
		a.results.WithLabelValues(result)
	}
	a.lateness = factory.NewHistogram(prometheus.HistogramOpts{
		Name:    "leasenode_proxy_alarm_lateness_seconds",
		Help:    "Time from an alarm to its first call.",
		Buckets: prometheus.ExponentialBuckets(0.01, 2, 18),
	})
	factory.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "leasenode_proxy_alarm_overdue_seconds",
		Help: "Age of the oldest alarm that is due, among those that this proxy has to deliver or to start a tenant for.",
	}, func() float64 { return a.overdue().Seconds() })
	return a
}

func (a *alarms) wall() time.Time { return a.system.clock.Wall() }

func (a *alarms) overdue() (longest time.Duration) {
	a.mu.Lock()
	defer a.mu.Unlock()
	now := a.wall()
	if first := a.queue.FirstDue(); !first.IsZero() {
		longest = now.Sub(first)
	}
	for _, first := range a.due {
		longest = max(longest, now.Sub(first))
	}
	return max(0, longest)
}

// noteRequest makes alarms yield. It does nothing without --alarm.
func (a *alarms) noteRequest() {
	if a != nil {
		a.requestAt.Store(int64(a.now()))
	}
}

// spend waits until the budget allows some work, and reports whether ctx is still running.
func (a *alarms) spend(ctx context.Context, cost int) bool {
	if time.Duration(a.requestAt.Load()) > a.now()-time.Second {
		cost *= alarmYield
	}
	return a.budget.WaitN(ctx, cost) == nil
}

// expire returns a function that releases a slot, which also happens after alarmSlotTime.
func (s semaphore) expire() (release func()) {
	once := sync.OnceFunc(s.release)
	timer := time.AfterFunc(alarmSlotTime, once)
	return func() {
		timer.Stop()
		once()
	}
}

// sleepUntil waits for a time of day, or else for a signal. A zero time never comes. It may return early.
func (a *alarms) sleepUntil(ctx context.Context, at time.Time, signal <-chan struct{}) {
	var timeout <-chan time.Time
	if !at.IsZero() {
		timeout = time.After(min(at.Sub(a.wall()), maxAlarmSleep))
	}
	select {
	case <-timeout:
	case <-signal:
	case <-ctx.Done():
	}
}
