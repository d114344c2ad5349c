package tenants

import (
	"context"
	"fmt"
	"math"
	"syscall"
	"time"

	"github.com/leasenode/leasenode/bench/internal/proc"
	"github.com/leasenode/leasenode/bench/internal/report"
	"github.com/leasenode/leasenode/internal/base/wakeup"
)

const (
	// A proxy uses at most this share of its file descriptors for tenants; see tenantdb.MaxOpen.
	descriptorShare      = 0.75
	descriptorsPerTenant = 6
	// backgroundTime lets the background work that follows the last write finish.
	backgroundTime = 2 * time.Second
)

// idlePhase measures the memory and the store requests of many tenants that are open but unused.
//
// It creates the tenants, leaves them alone for a while, and shuts the proxies down. results.record adds a figure
// to the report, and results.check adds one with a target.
func (t *sqliteTrial) idlePhase(ctx context.Context) error {
	tenants := t.scale.openTenants
	s, err := t.startServiceFor(ctx, tenants)
	if err != nil {
		return err
	}

	memoryBefore, err := s.residentKiB()
	if err != nil {
		return err
	}
	began := time.Now()
	if _, err := s.createTenants(ctx, tenants); err != nil {
		return err
	}
	t.results.record(t.figure("seconds to create %s tenants", report.Count(tenants)), time.Since(began).Seconds())

	wakeup.Sleep(ctx, backgroundTime)
	t.watchStore(ctx)
	memory, err := s.residentKiB()
	if err != nil {
		return err
	}

	if err := s.checkOpen(ctx, tenants); err != nil {
		return err
	}
	t.results.check(t.figure("memory per tenant, KiB"), (memory-memoryBefore)/float64(tenants), atMost(512))

	began = time.Now()
	if err := s.shutDown(); err != nil {
		return err
	}
	t.results.record(t.figure("seconds to shut down"), time.Since(began).Seconds())
	return nil
}

// watchStore leaves the tenants alone for a while, and records the requests that S3 receives meanwhile.
func (t *sqliteTrial) watchStore(ctx context.Context) {
	link, idle := t.store.link, t.scale.idle
	if !t.store.isS3() {
		wakeup.Sleep(ctx, idle)
		return
	}
	requests, reads := link.requests.Load(), link.manifestReads.Load()
	wakeup.Sleep(ctx, idle)
	requests, reads = link.requests.Load()-requests, link.manifestReads.Load()-reads
	t.results.record(t.figure("reads of leasenode.json while idle for %v", idle), float64(reads))
	t.results.check(t.figure("other requests to the store while idle for %v", idle), float64(requests), exactly(0))
}

// startServiceFor starts as few proxies as can keep the tenants open.
func (t *sqliteTrial) startServiceFor(ctx context.Context, tenants int) (*service, error) {
	var limit syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
		return nil, err
	}
	proxies, err := proxiesFor(tenants, limit.Max)
	if err != nil {
		return nil, err
	}
	name := t.figure("proxies needed, at %s file descriptors each", report.Count(int(limit.Max)))
	t.results.record(name, float64(proxies))
	s, err := t.startService(ctx, withSQLite)
	if err != nil {
		return nil, err
	}
	return s, t.growTo(ctx, s, proxies)
}

// proxiesFor returns how many proxies the tenants need, if each proxy can have descriptorsMax files open.
func proxiesFor(tenants int, descriptorsMax uint64) (int, error) {
	const lastingShare = 0.9 // the proxy keeps the other places for provisional tenants
	capacity := math.Floor(float64(descriptorsMax) * descriptorShare / descriptorsPerTenant * lastingShare)
	proxies := int(math.Ceil(float64(tenants) / capacity))
	if proxies > replicasMax {
		return 0, fmt.Errorf("%d file descriptors are too few for %d tenants: raise ulimit -Hn", descriptorsMax, tenants)
	}
	return proxies, nil
}

// residentKiB returns the memory of all proxies, without their applications.
func (s *service) residentKiB() (total float64, _ error) {
	for _, proxy := range s.started() {
		memory, err := proc.MemoryOf(proxy.PID())
		if err != nil {
			return 0, err
		}
		total += float64(memory.Resident) / 1024
	}
	return total, nil
}

// checkOpen returns an error unless the proxies have that many databases open.
func (s *service) checkOpen(ctx context.Context, tenants int) error {
	counts, err := s.metric(ctx, "leasenode_proxy_sqlite_databases")
	if err != nil {
		return err
	}
	open := 0
	for _, count := range counts {
		open += int(count)
	}
	if open != tenants {
		return fmt.Errorf("the proxies have %v databases open, want %d in total", counts, tenants)
	}
	return nil
}
