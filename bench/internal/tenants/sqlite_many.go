package tenants

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/leasenode/leasenode/bench/internal/measure"
	"github.com/leasenode/leasenode/bench/internal/proc"
	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// This file has the phase of "bench sqlite" with as many tenants and tables as a real service has.

const (
	manyTables = 50
	// Each of manyWriters pauses for manyPause between its writes.
	manyWriters = 8
	manyPause   = 100 * time.Millisecond
	// manyStallMax is the longest wait in a move that the manual allows, in milliseconds.
	manyStallMax = 1000
	// cpuInterval is how much of an exiting proxy's time can go uncounted.
	cpuInterval = 50 * time.Millisecond
)

// manyPhase deploys a service with many tenants, measures its requests, and then crashes one of its replicas.
func (t *sqliteTrial) manyPhase(ctx context.Context) error {
	count := t.scale.manyTenants
	s, err := t.startService(ctx, withSQLite, longTTL, "--drain-timeout=2m")
	if err != nil {
		return err
	}
	if err := t.growTo(ctx, s, replicas); err != nil {
		return err
	}
	err = each(count, func(tenant int) error {
		_, err := s.query(ctx, query{proxy: tenant % replicas, tenant: tenant, insert: 1, tables: manyTables})
		return err
	})
	if err != nil {
		return err
	}
	wakeup.Sleep(ctx, sessionJoinTime)

	if err := t.compareRoutes(ctx, s); err != nil {
		return err
	}
	if err := t.deployMany(ctx, s); err != nil {
		return err
	}
	return t.crashMany(ctx, s)
}

// compareRoutes sends the same requests to the owner of some tenants, and to another proxy.
func (t *sqliteTrial) compareRoutes(ctx context.Context, s *service) error {
	tenants, err := s.tenantsOfFirstProxy(ctx, min(t.scale.manyTenants, 6*callers))
	if err != nil {
		return err
	}
	for range t.scale.rounds {
		for insert, operation := range []string{"read", "write"} {
			for proxy, route := range []string{"local", "forwarded"} {
				meter := meterCPU(s)
				load := measure.Load{Clients: callers, Window: 2 * time.Second}
				result, err := load.Run(ctx, func(ctx context.Context, client int) error {
					_, err := s.query(ctx, query{proxy: proxy, tenant: tenants[client%len(tenants)], insert: insert})
					return err
				})
				used := meter.stop()
				if err := errors.Join(err, result.FirstFailure); err != nil {
					return err
				}
				t.results.record(fmt.Sprintf("%s, %ss/s", route, operation), result.Rate())
				perRequest := used.Seconds() * 1e6 / (result.Rate() * load.Window.Seconds())
				t.results.record(fmt.Sprintf("%s, µs of the proxies' CPU per %s", route, operation), perRequest)
			}
		}
	}
	return nil
}

// tenantsOfFirstProxy returns those of the first count tenants that proxy 0 owns.
func (s *service) tenantsOfFirstProxy(ctx context.Context, count int) ([]int, error) {
	owners, err := s.readOwners(ctx, count)
	if err != nil {
		return nil, err
	}
	tenants := s.victim(owners).tenants
	if len(tenants) == 0 {
		return nil, errors.New("the first proxy has no tenant")
	}
	return tenants, nil
}

func (s *service) readOwners(ctx context.Context, count int) ([]owner, error) {
	owners := make([]owner, count)
	err := each(count, func(tenant int) (err error) {
		owners[tenant], err = s.query(ctx, query{tenant: tenant})
		return err
	})
	return owners, err
}

func (t *sqliteTrial) deployMany(ctx context.Context, s *service) error {
	count, w := t.scale.manyTenants, newWriters(s, numbers(0, replicas)...)
	writing, stop := context.WithCancel(ctx)
	var clients errgroup.Group
	for range manyWriters {
		clients.Go(func() (err error) {
			for err == nil && wakeup.Sleep(writing, manyPause) {
				err = w.write(ctx, rand.N(count), 1)
			}
			return err
		})
	}
	meter, began := meterCPU(s), time.Now()
	err := t.replaceAll(ctx, s, w, func() { meter.watch(s) })
	if err == nil {
		err = s.scan(ctx, 0, numbers(0, count)) // a tenant that was left without an owner starts now
	}
	took, used := time.Since(began), meter.stop()
	stop()
	if err := errors.Join(err, clients.Wait()); err != nil {
		return err
	}
	t.results.check("deployment, longest write, ms", w.longest.Seconds()*1000, atMost(manyStallMax))
	t.results.check("deployment, failed requests", float64(w.failed), exactly(0))
	t.results.record("deployment, seconds in total", took.Seconds())
	t.results.record("deployment, ms of the proxies' CPU per tenant", used.Seconds()*1000/float64(count))
	return nil
}

// crashMany follows a deployment, which has left the proxies 0, 1 and 3.
func (t *sqliteTrial) crashMany(ctx context.Context, s *service) error {
	if err := t.startReplica(ctx, s, replicas-1); err != nil {
		return err
	}
	wakeup.Sleep(ctx, sessionJoinTime)
	owners, err := s.readOwners(ctx, t.scale.manyTenants)
	if err != nil {
		return err
	}
	v := s.victim(owners)
	if len(v.tenants) == 0 {
		return errors.New("the victim has no tenant")
	}
	meter := meterCPU(s)
	err = v.takeOver(ctx, "crash", v.killApplication)
	used := meter.stop()
	t.results.record("crash, ms of the proxies' CPU per tenant", used.Seconds()*1000/float64(len(v.tenants)))
	return err
}

// cpuMeter adds up the CPU time of proxies, without their applications. It polls, because they may exit meanwhile.
type cpuMeter struct {
	mu          sync.Mutex
	first, last map[int]time.Duration // by PID
	stopPolling context.CancelFunc
	polling     sync.WaitGroup
}

// meterCPU begins to measure the running proxies. The caller must call stop.
func meterCPU(s *service) *cpuMeter {
	m := &cpuMeter{first: map[int]time.Duration{}, last: map[int]time.Duration{}}
	m.watch(s)
	ctx, cancel := context.WithCancel(context.Background())
	m.stopPolling = cancel
	m.polling.Go(func() {
		for wakeup.Sleep(ctx, cpuInterval) {
			m.poll()
		}
	})
	return m
}

// watch adds the proxies that have started since.
func (m *cpuMeter) watch(s *service) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, proxy := range s.proxies {
		if proxy == nil {
			continue
		}
		if _, known := m.first[proxy.PID()]; !known {
			m.first[proxy.PID()], _ = proc.CPUOf(proxy.PID())
			m.last[proxy.PID()] = m.first[proxy.PID()]
		}
	}
}

func (m *cpuMeter) poll() {
	m.mu.Lock()
	defer m.mu.Unlock()
	for pid := range m.first {
		if used, err := proc.CPUOf(pid); err == nil {
			m.last[pid] = max(m.last[pid], used)
		}
	}
}

func (m *cpuMeter) stop() (total time.Duration) {
	m.stopPolling()
	m.polling.Wait()
	m.poll()
	for pid, first := range m.first {
		total += m.last[pid] - first
	}
	return total
}
