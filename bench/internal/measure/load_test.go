package measure_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasenode/leasenode/bench/internal/measure"
)

// A Load first runs its clients for the time Warm, and then counts the calls that complete in its Window. These tests
// run in virtual time, so the counts are exact.

// slowCall returns a call that takes d.
func slowCall(d time.Duration) measure.Call {
	return func(context.Context, int) error { time.Sleep(d); return nil }
}

// Four clients with calls of 10 ms complete 400 calls in a second. Those of the warm-up do not count.
func TestLoadCountsCallsCompletedInWindow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		load := measure.Load{Clients: 4, Warm: 95 * time.Millisecond, Window: time.Second}
		result, err := load.Run(t.Context(), slowCall(10*time.Millisecond))
		if err != nil {
			t.Fatal(err)
		}
		if result.Units != 400 || result.Rate() != 400 {
			t.Errorf("got %d calls in %v (%v/s), want 400 in 1s", result.Units, result.Window, result.Rate())
		}
		if result.P50 != 10*time.Millisecond || result.P99 != 10*time.Millisecond {
			t.Errorf("p50 %v, p99 %v, want 10ms", result.P50, result.P99)
		}
	})
}

func TestLoadCountsUnits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		load := measure.Load{Clients: 1, Warm: 5 * time.Millisecond, Window: 100 * time.Millisecond, Units: 1000}
		result, _ := load.Run(t.Context(), slowCall(10*time.Millisecond))
		if result.Units != 10_000 {
			t.Errorf("Units = %d, want 10000", result.Units)
		}
	})
}

// A call takes 4 s, so none completes in the window of 1 s. The window must stay open until the first one does.
func TestLoadExtendsWindowDuringStall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		// As on a real clock, the window closes slightly after the call returns.
		load := measure.Load{Clients: 1, Window: time.Second, AtEdge: func() { time.Sleep(time.Millisecond) }}
		result, err := load.Run(t.Context(), slowCall(4*time.Second))
		if err != nil || result.Units != 1 || result.Window.Truncate(time.Second) != 4*time.Second {
			t.Errorf("got %+v, %v; want one call in 4 s", result, err)
		}
	})
}

func TestLoadCountsFailures(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		broken := errors.New("broken")
		result, err := measure.Load{Clients: 1, Window: 10 * time.Millisecond}.Run(t.Context(), func(context.Context, int) error { return broken })
		if err != nil || result.Units != 0 || result.Rate() != 0 || !errors.Is(result.FirstFailure, broken) {
			t.Errorf("Run() = %+v, %v, want only failures", result, err)
		}
		if result.Failures < 9 || result.Failures > 11 {
			t.Errorf("Failures = %d, want about 10 with a 1ms backoff", result.Failures)
		}
	})
}

func TestLoadCancelsBlockedCalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		result, err := measure.Load{Clients: 3, Window: time.Second, End: measure.Cancel}.Run(t.Context(), func(ctx context.Context, _ int) error {
			<-ctx.Done()
			return ctx.Err()
		})
		if err != nil || result.Failures != 0 {
			t.Errorf("Run() = %+v, %v, want no failures", result, err)
		}
	})
}

func TestLoadStopsWithItsContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		began := time.Now()
		_, err := measure.Load{Clients: 3, Window: time.Hour}.Run(ctx, slowCall(10*time.Millisecond))
		if !errors.Is(err, context.DeadlineExceeded) || time.Since(began) > 2*time.Second {
			t.Errorf("Run() = %v after %v, want DeadlineExceeded after 1s", err, time.Since(began))
		}
	})
}

func TestLoadReportsWindowEdges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		var edges []time.Duration
		load := measure.Load{Clients: 1, Warm: time.Second, Window: 2 * time.Second, AtEdge: func() { edges = append(edges, time.Since(began)) }}
		if _, err := load.Run(t.Context(), slowCall(time.Millisecond)); err != nil {
			t.Fatal(err)
		}
		if len(edges) != 2 || edges[0] != time.Second || edges[1] != 3*time.Second {
			t.Errorf("edges = %v, want [1s 3s]", edges)
		}
	})
}
