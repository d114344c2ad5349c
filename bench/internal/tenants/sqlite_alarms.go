package tenants

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/leasenode/leasenode/bench/internal/measure"
	"github.com/leasenode/leasenode/bench/internal/report"
	"github.com/leasenode/leasenode/bench/internal/sqliteapp"
	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// This file has the trials of the phase "alarms". None sends a request to a tenant while its alarm is pending, because
// that would start the tenant.

const (
	healthyTenants, variedTenants, lostHostTenants, crowdTenants = 20, 200, 100, 10_000
	// healthySpacing separates the alarms of a healthy service.
	healthySpacing = 50 * time.Millisecond
	// defaultTTL is that of the proxy.
	defaultTTL = 3500 * time.Millisecond
	// These are the targets for lateness.
	healthyLatenessMax = 500 * time.Millisecond
	variedMedianMax    = 300 * time.Millisecond
	lostLatenessMax    = defaultTTL + 2*time.Second

	// crowdCPUMax is the proxy's CPU time for each alarm of crowdTenants, with the light traffic beside them.
	crowdCPUMax = 20 * time.Millisecond
	// busyShare is the number of tenants in a crowd for each that is due beside heavy traffic.
	busyShare = 5

	// pilotShare is the number of tenants in a crowd for each that is created first, to estimate how long all will take.
	pilotShare = 25
	// pilotMargin multiplies that estimate.
	pilotMargin = 1.5
	// farAlarm is beyond the end of any trial.
	farAlarm = 24 * time.Hour

	alarmsDone    = `leasenode_proxy_alarm_calls_total{result="done"}`
	openDatabases = "leasenode_proxy_sqlite_databases"
	pollInterval  = 250 * time.Millisecond
)

// bystanding is the traffic of the bystanders, which have no alarms and negative numbers.
type bystanding struct {
	bystanders int
	pause      time.Duration // between the requests of each, on average
}

func lightTraffic() bystanding { return bystanding{bystanders: 8, pause: 60 * time.Millisecond} }
func heavyTraffic() bystanding { return bystanding{bystanders: 64, pause: time.Millisecond} }

// healthyAlarms measures the lateness of alarms that are due one after another.
func (t *sqliteTrial) healthyAlarms(ctx context.Context) error {
	const idleTimeout = 2 * time.Second
	s, err := t.startService(ctx, withAlarms, fmt.Sprint("--idle-timeout=", idleTimeout))
	if err != nil {
		return err
	}
	for i, c := range []struct {
		column string
		lead   time.Duration
		open   float64
	}{
		{"sleeping", 2 * idleTimeout, 0},
		{"open", idleTimeout / 2, healthyTenants},
	} {
		if err := s.awaitTotal(ctx, openDatabases, exactly(0)); err != nil {
			return err
		}
		tenants, first := numbers(i*healthyTenants, healthyTenants), time.Now().Add(c.lead)
		if err := s.armSpaced(ctx, tenants, first); err != nil {
			return err
		}
		if err := t.checkOpenBefore(ctx, s, first, exactly(c.open)); err != nil {
			return err
		}
		if err := s.awaitTotal(ctx, alarmsDone, atLeast(float64((i+1)*healthyTenants))); err != nil {
			return err
		}
		if err := t.recordAlarms(ctx, s, c.column, tenants); err != nil {
			return err
		}
		t.results.require(c.column+lastAlarm, atMost(healthyLatenessMax.Seconds()))
	}
	return nil
}

func (t *sqliteTrial) variedSleepingAlarms(ctx context.Context) error {
	return t.measureVaried(ctx, "varied and sleeping", 500*time.Millisecond, 0)
}

func (t *sqliteTrial) variedOpenAlarms(ctx context.Context) error {
	return t.measureVaried(ctx, "varied and open", time.Hour, variedTenants)
}

// measureVaried is like healthyAlarms, with an application that is idle, but whose response time varies.
func (t *sqliteTrial) measureVaried(ctx context.Context, column string, idleTimeout time.Duration, open float64) error {
	const lead = 8 * time.Second
	s, err := t.newService(withAlarms, fmt.Sprint("--idle-timeout=", idleTimeout))
	if err != nil {
		return err
	}
	s.env = append(s.env, sqliteapp.VariedVariable+"=1")
	if err := t.startReplica(ctx, s, 0); err != nil {
		return err
	}
	tenants, first := numbers(0, variedTenants), time.Now().Add(lead)
	if err := s.armSpaced(ctx, tenants, first); err != nil {
		return err
	}
	if err := t.checkOpenBefore(ctx, s, first, exactly(open)); err != nil {
		return err
	}
	if err := s.awaitTotal(ctx, alarmsDone, atLeast(variedTenants)); err != nil {
		return err
	}
	if err := t.recordAlarms(ctx, s, column, tenants); err != nil {
		return err
	}
	t.results.require(column+medianAlarm, atMost(variedMedianMax.Seconds()))
	return nil
}

// lostAlarms kills a replica just before the alarms of all its tenants. It is the oldest, so it is also the one that
// watches the store for alarms.
func (t *sqliteTrial) lostAlarms(ctx context.Context) error {
	const column = "host lost"
	s, err := t.startService(ctx, withAlarms)
	if err != nil {
		return err
	}
	tenants, due := numbers(0, lostHostTenants), time.Now().Add(sessionJoinTime+3*time.Second)
	if err := s.armAll(ctx, tenants, due); err != nil {
		return err
	}
	if err := t.growTo(ctx, s, replicas); err != nil {
		return err
	}
	survivors := s.without(0)
	load, err := survivors.startBystanders(ctx, lightTraffic())
	if err != nil {
		return err
	}
	defer load.stop()

	wakeup.Sleep(ctx, time.Until(due)-100*time.Millisecond)
	t.results.sanityCheck("seconds from the loss of the host to its alarms", time.Until(due).Seconds(), atLeast(0))
	_ = s.victim(nil).signal(syscall.SIGKILL) // fails for processes that have already exited with their parent
	if err := survivors.awaitTotal(ctx, alarmsDone, atLeast(lostHostTenants)); err != nil {
		return err
	}
	err = t.recordAlarms(ctx, survivors, column, tenants)
	t.results.require(column+lastAlarm, atMost(lostLatenessMax.Seconds()))
	return err
}

// without returns a view of the service without one replica, which renumbers the others.
func (s *service) without(i int) *service {
	return &service{
		trial: s.trial, mode: s.mode, client: s.client,
		proxies:      slices.Delete(slices.Clone(s.proxies), i, i+1),
		addrs:        slices.Delete(slices.Clone(s.addrs), i, i+1),
		metricsAddrs: slices.Delete(slices.Clone(s.metricsAddrs), i, i+1),
	}
}

// crowdAlarms measures how soon many sleeping tenants that are due together get their alarms.
func (t *sqliteTrial) crowdAlarms(ctx context.Context) error {
	const column = "due together"
	err := t.measureCrowd(ctx, column, t.scale.alarmTenants, lightTraffic(), time.Hour)
	if err == nil && t.scale.alarmTenants == crowdTenants {
		t.results.require(column+cpuPerAlarm, atMost(crowdCPUMax.Seconds()*1000))
	}
	return err
}

// busyAlarms measures how such tenants affect the requests of others, which need the whole machine.
func (t *sqliteTrial) busyAlarms(ctx context.Context) error {
	const column = "heavy traffic"
	err := t.measureCrowd(ctx, column, max(1, t.scale.alarmTenants/busyShare), heavyTraffic(), 2*t.scale.alarmBaseline)
	if err == nil && t.scale.alarmTenants >= crowdTenants {
		t.results.require(column+relativeLatency, atMost(2))
	}
	return err
}

// measureCrowd has one replica, which shares the machine with no other. The traffic ends with the alarms, or after limit.
func (t *sqliteTrial) measureCrowd(ctx context.Context, column string, count int, others bystanding, limit time.Duration) error {
	s, err := t.startService(ctx, withAlarms, "--idle-timeout=500ms")
	if err != nil {
		return err
	}
	tenants := numbers(0, count)
	due, err := t.armCrowd(ctx, s, tenants)
	if err != nil {
		return err
	}
	wakeup.Sleep(ctx, time.Until(due)-t.scale.alarmBaseline)
	load, err := s.startBystanders(ctx, others)
	if err != nil {
		return err
	}
	defer load.stop()
	t.results.sanityCheck("seconds of the baseline", time.Until(due).Seconds(), atLeast(t.scale.alarmBaseline.Seconds()/2))
	if err := t.checkOpenBefore(ctx, s, due, exactly(float64(others.bystanders))); err != nil {
		return err
	}
	before, meter := load.take(), meterCPU(s)
	limited, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	_ = s.awaitTotal(limited, alarmsDone, atLeast(float64(count))) // the next call has any error but the limit's
	during, period, used := load.take(), time.Since(due), meter.stop()
	done, err := s.total(ctx, alarmsDone)
	load.stop()
	if err := errors.Join(err, s.awaitTotal(ctx, alarmsDone, atLeast(float64(count)))); err != nil {
		return err
	}
	t.logf("delivered after %v; p99 from %.1f to %.1f ms", time.Since(due), before.quantile(0.99), during.quantile(0.99))

	err = t.recordAlarms(ctx, s, column, tenants)
	for _, period := range []struct {
		name string
		latencies
	}{{"before", before}, {"during", during}} {
		t.results.record(column+", p99 of other requests "+period.name+", ms", period.quantile(0.99))
		t.results.record(column+", p99 of their reads alone "+period.name+", ms", latencies{reads: period.reads}.quantile(0.99))
		t.results.record(column+", longest other request "+period.name+", ms", period.quantile(1))
	}
	t.results.record(column+relativeLatency, during.quantile(0.99)/before.quantile(0.99))
	t.results.record(column+", other requests per second during", float64(len(during.reads)+len(during.writes))/period.Seconds())
	t.results.record(column+", alarms per second during", done/period.Seconds())
	t.results.record(column+cpuPerAlarm, used.Seconds()*1000/done)
	t.results.check(column+", failed requests", float64(before.failed+during.failed), exactly(0))
	return err
}

// armCrowd gives all tenants the same alarm, which leaves time for the baseline, and waits until they sleep.
func (t *sqliteTrial) armCrowd(ctx context.Context, s *service, tenants []int) (due time.Time, _ error) {
	pilots, began := numbers(len(tenants), max(3*callers, len(tenants)/pilotShare)), time.Now()
	if err := s.armAll(ctx, pilots, began.Add(farAlarm)); err != nil {
		return due, err
	}
	estimate := time.Since(began) * time.Duration(len(tenants)) / time.Duration(len(pilots))
	due = time.Now().Add(time.Duration(pilotMargin*float64(estimate)) + backgroundTime + t.scale.alarmBaseline)
	t.logf("creating %s tenants, which are due at %s", report.Count(len(tenants)), due.Format(time.TimeOnly))
	if err := s.armAll(ctx, tenants, due); err != nil {
		return due, err
	}
	err := s.awaitTotal(ctx, openDatabases, exactly(0))
	t.logf("they are asleep")
	return due, err
}

// alarmCost compares the CPU time of writes with and without --alarm.
func (t *sqliteTrial) alarmCost(ctx context.Context) error {
	for _, m := range []mode{withSQLite, withAlarms} {
		s, err := t.startService(ctx, m)
		if err != nil {
			return err
		}
		err = each(callers, func(tenant int) error {
			_, err := s.query(ctx, query{tenant: tenant, insert: 1, tables: manyTables})
			return errors.Join(err, s.arm(ctx, tenant, time.Now().Add(farAlarm)))
		})
		if err != nil {
			return err
		}
	}
	const relative = ", CPU time relative to without --alarm"
	rows := map[mode]string{withSQLite: ", µs of the proxy's CPU without --alarm", withAlarms: ", µs with --alarm"}
	for _, c := range []struct {
		column string
		rounds int
		write  query
	}{
		{"write", t.scale.readRounds, query{insert: 1}},
		{"write that moves an alarm", t.scale.rounds, query{insert: 1, movesAlarm: true}},
	} {
		for range c.rounds {
			for _, s := range t.services {
				used, err := s.cpuPerQuery(ctx, c.write)
				if err != nil {
					return err
				}
				t.results.record(c.column+rows[s.mode], used.Seconds()*1e6)
			}
			with, without := t.results.last(c.column+rows[withAlarms]), t.results.last(c.column+rows[withSQLite])
			t.results.record(c.column+relative, with/without)
		}
	}
	t.results.require("write"+relative, atMost(1.1))
	return nil
}

// cpuPerQuery sends q to one tenant per caller. It counts queries, and not time, so that each service reaches its
// compactions in the same round.
func (s *service) cpuPerQuery(ctx context.Context, q query) (time.Duration, error) {
	const perTenant = 16
	meter := meterCPU(s)
	err := each(callers, func(tenant int) (err error) {
		q := q
		q.tenant = tenant
		for i := 0; i < perTenant && err == nil; i++ {
			_, err = s.query(ctx, q)
		}
		return err
	})
	wakeup.Sleep(ctx, pollInterval) // for the work that follows the responses
	return meter.stop() / (callers * perTenant), err
}

// arm sets a tenant's only alarm, through the first proxy.
func (s *service) arm(ctx context.Context, tenant int, at time.Time) error {
	_, err := s.send(ctx, http.MethodPost, fmt.Sprint("http://", s.addrs[0], path(tenant), "?arm=", at.UnixMilli()))
	return err
}

func (s *service) armAll(ctx context.Context, tenants []int, at time.Time) error {
	return each(len(tenants), func(i int) error { return s.arm(ctx, tenants[i], at) })
}

// armSpaced sets alarms that are due one after another.
func (s *service) armSpaced(ctx context.Context, tenants []int, first time.Time) error {
	return each(len(tenants), func(i int) error { return s.arm(ctx, tenants[i], first.Add(time.Duration(i)*healthySpacing)) })
}

// These follow a column in the name of a figure.
const (
	medianAlarm     = ", median lateness, s"
	lastAlarm       = ", greatest lateness, s"
	cpuPerAlarm     = ", ms of the proxy's CPU per alarm during"
	relativeLatency = ", p99 of other requests relative to before"
)

// recordAlarms reads from each tenant's database what its alarm has done.
func (t *sqliteTrial) recordAlarms(ctx context.Context, s *service, column string, tenants []int) error {
	lateness := make([]time.Duration, len(tenants))
	err := each(len(tenants), func(i int) error {
		o, err := s.send(ctx, http.MethodGet, "http://"+s.addrs[0]+path(tenants[i])+"?delivered")
		if err == nil && o.rows != 1 {
			err = fmt.Errorf("the alarm of tenant %d has taken effect %d times, want once", tenants[i], o.rows)
		}
		lateness[i] = o.lateness
		return err
	})
	if err != nil {
		return err
	}
	t.results.record(column+", alarms", float64(len(tenants)))
	t.results.check(column+", least lateness, s", slices.Min(lateness).Seconds(), atLeast(0))
	t.results.record(column+medianAlarm, measure.Quantile(lateness, 0.5).Seconds())
	t.results.record(column+lastAlarm, slices.Max(lateness).Seconds())
	return nil
}

// checkOpenBefore waits until just before an alarm, and counts the open databases.
func (t *sqliteTrial) checkOpenBefore(ctx context.Context, s *service, due time.Time, want limit) error {
	wakeup.Sleep(ctx, time.Until(due)-100*time.Millisecond)
	open, err := s.total(ctx, openDatabases)
	t.results.sanityCheck("open databases before the alarms", open, want)
	return err
}

// total returns the sum of a metric over the replicas.
func (s *service) total(ctx context.Context, metric string) (sum float64, _ error) {
	values, err := s.metric(ctx, metric)
	for _, value := range values {
		sum += value
	}
	return sum, err
}

func (s *service) awaitTotal(ctx context.Context, metric string, want limit) error {
	for {
		sum, err := s.total(ctx, metric)
		if err != nil || want.allows(sum) {
			return err
		}
		if !wakeup.Sleep(ctx, pollInterval) {
			return fmt.Errorf("%s is %v, want %s: %w", metric, sum, want.text, ctx.Err())
		}
	}
}

// latencies are those of the bystanders' requests in a period.
type latencies struct {
	reads, writes []time.Duration
	failed        int
}

// quantile returns milliseconds.
func (l latencies) quantile(q float64) float64 {
	return measure.Quantile(slices.Concat(l.reads, l.writes), q).Seconds() * 1000
}

// bystanderLoad is a steady load on tenants that have no alarms.
type bystanderLoad struct {
	stop func() // waits for the requests in progress, and may be repeated

	mu   sync.Mutex
	seen latencies
}

// startBystanders creates those tenants, and has each read and write in turn. The caller must call stop.
func (s *service) startBystanders(ctx context.Context, t bystanding) (*bystanderLoad, error) {
	send := func(i, rows int) error {
		_, err := s.query(ctx, query{proxy: i % len(s.started()), tenant: -1 - i, insert: rows})
		return err
	}
	if err := each(t.bystanders, func(i int) error { return send(i, 1) }); err != nil {
		return nil, err
	}
	sending, cancel := context.WithCancel(ctx)
	var clients sync.WaitGroup
	l := &bystanderLoad{stop: func() { cancel(); clients.Wait() }}
	for i := range t.bystanders {
		clients.Go(func() {
			// A random pause keeps the callers from falling into step.
			for rows := 0; wakeup.Sleep(sending, t.pause/2+rand.N(t.pause)); rows = 1 - rows {
				began := time.Now()
				err := send(i, rows)
				l.add(rows, time.Since(began), err)
			}
		})
	}
	return l, nil
}

func (l *bystanderLoad) add(rows int, took time.Duration, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case err != nil:
		l.seen.failed++
	case rows == 0:
		l.seen.reads = append(l.seen.reads, took)
	default:
		l.seen.writes = append(l.seen.writes, took)
	}
}

// take ends a period.
func (l *bystanderLoad) take() (seen latencies) {
	l.mu.Lock()
	defer l.mu.Unlock()
	seen, l.seen = l.seen, latencies{}
	return seen
}
