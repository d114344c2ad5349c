package tenants

import (
	"context"
	"fmt"
	"time"

	"github.com/leasenode/leasenode/bench/internal/proc"
)

// This file has the phases of "bench sqlite" that measure what it costs to start tenants: trips, wakes and herd.

const (
	// tripsDelay is far above the time between two requests. Otherwise, a background request could fit between
	// them, and look like a round trip.
	tripsDelay = 100 * time.Millisecond
	// stopSoon makes a proxy stop a tenant soon after each request.
	stopSoon = "--idle-timeout=100ms"
)

// tripsPhase counts the sequential requests to the store for which a tenant's first response waits.
func (t *sqliteTrial) tripsPhase(ctx context.Context) error {
	t.store.link.setDelay(tripsDelay)
	defer t.store.link.setDelay(s3Delay)
	for _, c := range []tripsCase{
		{column: "without start", mode: withSQLite},
		{column: "with start", mode: withSQLiteCallbacks, extraTrips: 1},
	} {
		s, err := t.startService(ctx, c.mode, stopSoon)
		if err != nil {
			return err
		}
		for tenant := range t.scale.rounds {
			if err := t.tripsRound(ctx, s, c, tenant); err != nil {
				return err
			}
		}
	}
	return nil
}

type tripsCase struct {
	column     string
	mode       mode
	extraTrips int // raises the targets
}

func (t *sqliteTrial) tripsRound(ctx context.Context, s *service, c tripsCase, tenant int) error {
	for _, step := range []struct {
		name             string
		insert, tripsMax int
	}{
		{name: "create and write", insert: 1, tripsMax: 3},
		{name: "wake and read", tripsMax: 2},
		{name: "wake and write", insert: 1, tripsMax: 3},
	} {
		name := c.column + ", " + step.name
		var milliseconds float64
		calls, err := t.store.link.callsDuring(ctx, func() error {
			began := time.Now()
			_, err := s.query(ctx, query{tenant: tenant, insert: step.insert})
			milliseconds = millisecondsSince(began)
			return err
		})
		if err != nil {
			return err
		}
		t.results.check(name+", round trips", float64(roundTrips(calls)), atMost(float64(step.tripsMax+c.extraTrips)))
		t.results.record(name+", ms", milliseconds)
		if err := s.awaitStopped(ctx); err != nil {
			return err
		}
	}
	return nil
}

// awaitStopped waits until the only proxy has stopped all tenants, and released their keys.
func (s *service) awaitStopped(ctx context.Context) error {
	return s.proxies.Await(ctx, func(ctx context.Context) error {
		keys, err := s.keys(ctx)
		if err != nil {
			return err
		}
		if keys[0] > 0 {
			return fmt.Errorf("the proxy still has %v keys", keys[0])
		}
		return s.checkOpen(ctx, 0)
	})
}

// wakesPhase measures the traffic of a tenant that is stopped after each write.
func (t *sqliteTrial) wakesPhase(ctx context.Context) error {
	s, err := t.startService(ctx, withSQLite, stopSoon)
	if err != nil {
		return err
	}
	wakes, tenants := t.scale.wakes, []int{0}
	if err := t.importTenants(ctx, s, tenants, wakes.sizeMB); err != nil {
		return err
	}

	moved, err := t.store.link.trafficOf(ctx, func() error {
		for range wakes.count {
			began := time.Now()
			if _, err := s.insert(ctx, 0, 1); err != nil {
				return err
			}
			t.results.record(t.figure("wake and write at %d MB, ms", wakes.sizeMB), millisecondsSince(began))
			if err := s.awaitStopped(ctx); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	t.results.check(t.figure("MB uploaded in %d wakes", wakes.count), moved.up, atMost(1))
	// The first wake has to download the database.
	t.results.check(t.figure("MB downloaded in %d wakes", wakes.count), moved.down, atMost(float64(wakes.sizeMB+5)))
	return s.scan(ctx, 0, tenants)
}

// herdPhase measures the peak memory of a proxy that transfers many large databases at the same time.
//
// A start need not upload a database, so a second proxy gets new tenants that each write as much in one transaction.
func (t *sqliteTrial) herdPhase(ctx context.Context) error {
	// The transfers keep all cores busy, and share the bandwidth.
	s, err := t.startService(ctx, withSQLite, longTTL, "--sqlite-timeout=2m")
	if err != nil {
		return err
	}
	herd := t.scale.herd
	stored := numbers(0, herd.count)
	if err := t.importTenants(ctx, s, stored, herd.sizeMB); err != nil {
		return err
	}
	name := fmt.Sprintf("%d tenants of %d MB start", herd.count, herd.sizeMB)
	if _, err := t.writeTogether(ctx, s, herdWrite{column: name, tenants: stored, rows: 1}); err != nil {
		return err
	}

	if err := s.shutDown(); err != nil {
		return err
	}
	if err := t.startReplica(ctx, s, 0); err != nil {
		return err
	}
	name = fmt.Sprintf("%d tenants upload %d MB each", herd.count, herd.sizeMB)
	created := numbers(herd.count, herd.count)
	moved, err := t.writeTogether(ctx, s, herdWrite{column: name, tenants: created, rows: rowsIn(herd.sizeMB)})
	if err != nil {
		return err
	}
	payload := herd.count * herd.sizeMB * 9 / 10 // the unused part of a page can be compressed
	t.results.sanityCheck("the upload in MB", moved.up, atLeast(float64(payload)))
	return nil
}

// herdWrite is one write to each of some tenants.
type herdWrite struct {
	column  string
	tenants []int
	rows    int
}

// writeTogether sends the writes concurrently to the only proxy, and records its peak memory.
func (t *sqliteTrial) writeTogether(ctx context.Context, s *service, write herdWrite) (traffic, error) {
	w := newWriters(s, 0)
	moved, err := t.store.link.trafficOf(ctx, func() error {
		return each(len(write.tenants), func(i int) error { return w.write(ctx, write.tenants[i], write.rows) })
	})
	if err != nil {
		return moved, err
	}
	memory, err := proc.MemoryOf(s.proxies[0].PID())
	if err != nil {
		return moved, err
	}

	t.results.check(write.column+", peak memory of the proxy, MB", float64(memory.Peak)/bytesPerMB, atMost(250))
	t.results.record(write.column+", seconds until all are served", w.longest.Seconds())
	t.results.record(write.column+", MB uploaded", moved.up)
	t.results.record(write.column+", MB downloaded", moved.down)
	t.results.record(write.column+", failed requests", float64(w.failed))
	return moved, s.scan(ctx, 0, write.tenants)
}
