package tenants

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/leasenode/leasenode/bench/internal/measure"
)

// This file has the phases of "bench sqlite" that measure ordinary requests: writes, writers and reads.
//
// Each result is a named figure. t.figure builds the name, results.record adds a value, results.require sets a
// target for the median of the values, and results.check does both.

// writesPerRound is the number of writes to each tenant in a round. It is enough for the proxy to compact the
// uploaded commits, so that a round includes that cost.
const writesPerRound = 40

// countedPerRound is the number of further writes to each tenant, whose requests to the store are counted.
const countedPerRound = 10

// writesPhase measures whether the cost of a write depends on the size of the database.
func (t *sqliteTrial) writesPhase(ctx context.Context) error {
	s, err := t.startService(ctx, withSQLite)
	if err != nil {
		return err
	}
	if err := s.createSmallAndLarge(ctx); err != nil {
		return err
	}

	requestsBefore := t.store.requests()
	for range t.scale.rounds {
		if err := t.writesRound(ctx, s); err != nil {
			return err
		}
	}

	if !t.store.isS3() {
		return nil
	}
	writes := float64(2 * writesPerRound * t.scale.rounds) // two tenants
	requests := t.store.requests() - requestsBefore
	t.results.record(t.figure("mean requests to the store per write"), requests/writes)
	return t.countRequests(ctx, s)
}

// countRequests counts the requests to the store for which a write waits. It needs writes of its own, which do not
// overlap the background work of earlier ones.
func (t *sqliteTrial) countRequests(ctx context.Context, s *service) error {
	for _, size := range slices.Repeat([]int{smallMB, largeMB}, countedPerRound*t.scale.rounds) {
		calls, err := t.store.link.callsDuring(ctx, func() error {
			_, err := s.insert(ctx, size, 1)
			return err
		})
		if err != nil {
			return err
		}
		name := t.figure("requests to the store during a write at %d MB", size)
		t.results.check(name, float64(requestsAmong(calls)), exactly(1))
	}
	return nil
}

// writesRound writes to the small and the large tenant in turn.
//
// The number that identifies each of these tenants is also its size in MB.
func (t *sqliteTrial) writesRound(ctx context.Context, s *service) error {
	sizes := []int{smallMB, largeMB}
	took := map[int][]float64{}
	for _, size := range slices.Repeat(sizes, writesPerRound) {
		began := time.Now()
		if _, err := s.insert(ctx, size, 1); err != nil {
			return err
		}
		milliseconds := millisecondsSince(began)
		took[size] = append(took[size], milliseconds)
		t.results.record(t.figure("write at %d MB, ms", size), milliseconds)
	}
	ratio := measure.Median(took[largeMB]) / measure.Median(took[smallMB])
	t.results.check(t.figure("time of a write at %d MB relative to %d MB", largeMB, smallMB), ratio, atMost(1.5))
	return nil
}

// writersPhase compares the rate of one tenant's concurrent writers with that of a single one.
func (t *sqliteTrial) writersPhase(ctx context.Context) error {
	s, err := t.startService(ctx, withSQLite)
	if err != nil {
		return err
	}
	if _, err := s.createTenants(ctx, 1); err != nil {
		return err
	}

	names := map[int]string{1: t.figure("writes/s of one writer"), callers: t.figure("writes/s of %d writers", callers)}
	ratioName := t.figure("rate of %d writers relative to one", callers)
	for range t.scale.rounds {
		for _, writers := range []int{1, callers} {
			perSecond, err := s.writeRate(ctx, writers)
			if err != nil {
				return err
			}
			t.results.record(names[writers], perSecond)
		}
		t.results.record(ratioName, t.results.last(names[callers])/t.results.last(names[1]))
	}

	// Concurrent writers gain by sharing an upload, which matters only if uploads are slow.
	if t.store.isS3() {
		t.results.require(ratioName, atLeast(10))
	}
	return nil
}

// writeRate returns how many rows concurrent writers add to tenant 0 in a second.
func (s *service) writeRate(ctx context.Context, writers int) (float64, error) {
	load := measure.Load{Clients: writers, Warm: 200 * time.Millisecond, Window: time.Second}
	result, err := load.Run(ctx, func(ctx context.Context, _ int) error {
		_, err := s.insert(ctx, 0, 1)
		return err
	})
	return result.Rate(), errors.Join(err, result.FirstFailure)
}

// readsPhase compares the rate of reads with and without --sqlite.
func (t *sqliteTrial) readsPhase(ctx context.Context) error {
	for _, m := range []mode{withSQLite, withLocalFiles} {
		s, err := t.startService(ctx, m)
		if err != nil {
			return err
		}
		if _, err := s.createTenants(ctx, callers); err != nil {
			return err
		}
	}

	names := map[mode]string{withSQLite: t.store.name, withLocalFiles: t.baseline()}
	for range t.scale.readRounds {
		for _, s := range t.services {
			// This loads the service's only proxy, and records the rate under the name plus rateSuffix.
			if err := s.measureRate(ctx, 0, names[s.mode]); err != nil {
				return err
			}
		}
		ratio := t.results.last(names[withSQLite]+rateSuffix) / t.results.last(names[withLocalFiles]+rateSuffix)
		t.results.check(t.figure("rate relative to the baseline"), ratio, atLeast(0.8))
	}
	return nil
}
