package tenants

import (
	"context"
	"fmt"
	"time"

	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// This file has the phases of "bench sqlite" in which tenants change owners: move, deploy and crash. An [owner] value
// is the application's response to a request: its process ID, the epoch and the number of rows.

const (
	// balancing restores the default, which startReplica turns off.
	balancing = "--no-balance=false"
	// longTTL keeps leases from expiring while transfers occupy all cores.
	longTTL = "--ttl=10s"
	// discoveryTime is enough for the proxies to learn of a new one.
	discoveryTime = 500 * time.Millisecond

	// moveStallMax is the target for the longest write, in milliseconds. It is 5% of the 4.8 s that it took on two cores
	// to transfer the database while the tenant was stopped.
	moveStallMax = 240
)

// movePhase measures the first requests of a tenant on a proxy that has never had it, and then a planned move.
func (t *sqliteTrial) movePhase(ctx context.Context) error {
	s, err := t.newService(withSQLite, balancing, longTTL)
	if err != nil {
		return err
	}
	tenant := 0
	for range t.scale.rounds {
		for _, size := range []int{smallMB, largeMB} {
			tenant++
			if err := t.moveRound(ctx, s, movedTenant{number: tenant, sizeMB: size}); err != nil {
				return err
			}
		}
	}
	if t.store.isS3() {
		t.results.require(t.figure(moveStall, largeMB), atMost(moveStallMax))
	}
	return nil
}

// moveStall is the name of a figure, for a size.
const moveStall = "longest write during a planned move at %d MB, ms"

type movedTenant struct{ number, sizeMB int }

// moveRound uses a new tenant and two new proxies, so that nothing is cached.
func (t *sqliteTrial) moveRound(ctx context.Context, s *service, tenant movedTenant) error {
	if err := t.startReplica(ctx, s, 0); err != nil {
		return err
	}
	if err := t.importTenants(ctx, s, []int{tenant.number}, tenant.sizeMB); err != nil {
		return err
	}

	began := time.Now()
	if _, err := s.query(ctx, query{tenant: tenant.number}); err != nil {
		return err
	}
	readMS := millisecondsSince(began)
	t.results.record(t.figure("cold read at %d MB, ms", tenant.sizeMB), readMS)
	if t.store.isS3() && tenant.sizeMB == largeMB {
		const transferMS = 1000 * largeMB / totalRate
		t.results.record(t.figure("time of the cold read at %d MB relative to size / bandwidth", largeMB), readMS/transferMS)
	}

	began = time.Now()
	if _, err := s.query(ctx, query{tenant: tenant.number, insert: 1}); err != nil {
		return err
	}
	t.results.record(t.figure("first write at %d MB, ms", tenant.sizeMB), millisecondsSince(began))
	return t.plannedMove(ctx, s, tenant)
}

// plannedMove shuts down proxy 0, which has the tenant, while a client writes through a new proxy 1. It leaves no
// proxy running.
func (t *sqliteTrial) plannedMove(ctx context.Context, s *service, tenant movedTenant) error {
	if err := t.startReplica(ctx, s, 1); err != nil {
		return err
	}
	wakeup.Sleep(ctx, discoveryTime)
	w, tenants := newWriters(s, 1), []int{tenant.number}
	if err := w.during(ctx, tenants, 100*time.Millisecond, func() error { return s.stopProxy(0) }); err != nil {
		return err
	}
	t.results.record(t.figure(moveStall, tenant.sizeMB), w.longest.Seconds()*1000)
	failed := t.figure("failed requests during a planned move at %d MB", tenant.sizeMB)
	t.results.check(failed, float64(w.failed), exactly(0))
	if err := s.scan(ctx, 1, tenants); err != nil {
		return err
	}
	return s.stopProxy(1)
}

// deployPhase measures a rolling deployment of a service whose tenants all write.
func (t *sqliteTrial) deployPhase(ctx context.Context) error {
	s, err := t.startService(ctx, withSQLite, balancing, longTTL)
	if err != nil {
		return err
	}
	if err := t.growTo(ctx, s, replicas); err != nil {
		return err
	}
	deploy := t.scale.deploy
	tenants := numbers(0, deploy.count)
	err = each(replicas, func(proxy int) error {
		for tenant := proxy; tenant < deploy.count; tenant += replicas {
			if _, err := s.insert(ctx, tenant, rowsIn(deploy.sizeMB)); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return err
	}

	w := newWriters(s, numbers(0, replicas)...)
	began := time.Now()
	moved, err := t.store.link.trafficOf(ctx, func() error {
		return w.during(ctx, tenants, time.Second, func() error { return t.replaceAll(ctx, s, w, func() {}) })
	})
	if err != nil {
		return err
	}
	column := fmt.Sprintf("%d tenants of %d MB", deploy.count, deploy.sizeMB)
	t.results.record(column+", longest write, ms", w.longest.Seconds()*1000)
	t.results.check(column+", MB uploaded", moved.up, atMost(5))
	t.results.record(column+", MB downloaded", moved.down)
	t.results.check(column+", failed requests", float64(w.failed), exactly(0))
	t.results.record(column+", seconds in total", time.Since(began).Seconds())
	return s.scan(ctx, 0, tenants)
}

// replaceAll replaces the replicas in turn. Each new one starts before an old one stops, in the slot that is free. It
// calls started after each start.
func (t *sqliteTrial) replaceAll(ctx context.Context, s *service, w *writers, started func()) error {
	live, free := numbers(0, replicas), replicas
	for range replicas {
		if err := t.startReplica(ctx, s, free); err != nil {
			return err
		}
		started()
		old := live[0]
		live = append(live[1:], free)
		w.routeTo(live...)
		wakeup.Sleep(ctx, time.Second) // stands for --shutdown-delay
		if err := s.stopProxy(old); err != nil {
			return err
		}
		free = old
	}
	return nil
}

// crashPhase measures how soon tenants are served again after their application is killed. It runs without
// databases first, to show how much of that time they add.
func (t *sqliteTrial) crashPhase(ctx context.Context) error {
	if err := t.crashReplica(ctx, withoutState, t.baseline()); err != nil {
		return err
	}
	return t.crashReplica(ctx, withSQLite, t.store.name)
}

// crashReplica measures the takeover from a replica that has all tenants of a new service.
//
// That replica, the victim, gets all tenants because the others start only after the tenants have been created.
func (t *sqliteTrial) crashReplica(ctx context.Context, m mode, name string) error {
	s, err := t.startService(ctx, m)
	if err != nil {
		return err
	}
	owners, err := s.createTenants(ctx, t.scale.crashTenants)
	if err != nil {
		return err
	}

	if err := t.growTo(ctx, s, replicas); err != nil {
		return err
	}
	wakeup.Sleep(ctx, sessionJoinTime)
	v := s.victim(owners)
	if len(v.tenants) != len(owners) {
		return fmt.Errorf("the victim has %d tenants, want %d", len(v.tenants), len(owners))
	}

	if err := v.takeOver(ctx, name, v.killApplication); err != nil {
		return err
	}
	return s.proxies.Kill() // so that they do not slow the next service
}
