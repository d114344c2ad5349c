package workload_test

import (
	"context"
	"reflect"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/workload"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// Faults heal at 1 s. n1 serves immediately. n2 never does, so the probe gives up 5 s later, and records -1.
func TestProbe(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		recorder := history.NewRecorder(nil)
		memory := leasetest.NewMemory(lease.NewSystemClock())
		now := sinceNow()
		time.Sleep(time.Second)
		workload.Probe(t.Context(), workload.ProbeOptions{
			Endpoints: []workload.Endpoint{{Node: "n1", Store: memory}, {Node: "n2", Store: failingStore{lease.ErrUnavailable}}},
			Prefix:    "probe/", Now: now, Healed: time.Second, Timeout: 5 * time.Second, Sink: recorder,
		})
		run := recorder.Run()
		want := []history.Recovery{{Node: "n1", Healed: time.Second, Served: time.Second}, {Node: "n2", Healed: time.Second, Served: -1}}
		if !reflect.DeepEqual(run.Recoveries, want) {
			t.Errorf("Recoveries = %+v, want %+v", run.Recoveries, want)
		}
		if took := now(); took < 6*time.Second || took > 7*time.Second {
			t.Errorf("Probe() returned at %v, want 6s to 7s", took)
		}
	})
}

// A node that serves only reads has not recovered.
func TestProbeRequiresWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		recorder := history.NewRecorder(nil)
		memory := leasetest.NewMemory(lease.NewSystemClock())
		store := readOnly{failingStore{lease.ErrUnavailable}, memory}
		workload.Probe(t.Context(), workload.ProbeOptions{
			Endpoints: []workload.Endpoint{{Node: "n1", Store: store}},
			Now:       sinceNow(), Timeout: time.Second, Sink: recorder,
		})
		if run := recorder.Run(); len(run.Recoveries) != 1 || run.Recoveries[0].Served >= 0 {
			t.Errorf("Recoveries = %+v, want one failed recovery", run.Recoveries)
		}
	})
}

// readOnly serves Get from reads, and fails all other requests.
type readOnly struct {
	failingStore
	reads workload.Store
}

func (r readOnly) Get(ctx context.Context, req lease.GetRequest) (lease.Result, error) {
	return r.reads.Get(ctx, req)
}

// A node with a slow disk has recovered, even if every write takes over a second.
func TestProbeWaitsForSlowNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const timeout = 20 * time.Second
		got := probeSlowNode(t.Context(), 3*time.Second, timeout)
		require.Len(t, got, 1)
		assert.GreaterOrEqual(t, got[0].Served, time.Duration(0), "the node must recover")
		assert.LessOrEqual(t, got[0].Served, timeout)
	})
}

func TestProbeTimesOutOnHungNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const timeout = 20 * time.Second
		now := sinceNow()
		got := probeSlowNode(t.Context(), time.Hour, timeout)
		require.Len(t, got, 1)
		assert.Negative(t, got[0].Served, "the node must not recover")
		assert.GreaterOrEqual(t, now(), timeout)
		assert.LessOrEqual(t, now(), timeout+2*time.Second)
	})
}

func TestProbeStopsOnCancellation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const end = 30 * time.Second
		now := sinceNow()
		ctx, cancel := context.WithTimeout(t.Context(), end)
		defer cancel()
		if got := probeSlowNode(ctx, time.Hour, time.Minute); len(got) != 0 || now() != end {
			t.Errorf("Recoveries = %+v after %v, want none after %v", got, now(), end)
		}
	})
}

// probeSlowNode probes a node whose writes take delay.
func probeSlowNode(ctx context.Context, delay, timeout time.Duration) []history.Recovery {
	recorder := history.NewRecorder(nil)
	store := slowWrites{leasetest.NewMemory(lease.NewSystemClock()), delay}
	workload.Probe(ctx, workload.ProbeOptions{
		Endpoints: []workload.Endpoint{{Node: "n1", Store: store}},
		Now:       sinceNow(), Timeout: timeout, Sink: recorder,
	})
	return recorder.Run().Recoveries
}

// slowWrites delays each Acquire.
type slowWrites struct {
	workload.Store
	delay time.Duration
}

func (s slowWrites) Acquire(ctx context.Context, req lease.AcquireRequest) (lease.Result, error) {
	select {
	case <-time.After(s.delay):
		return s.Store.Acquire(ctx, req)
	case <-ctx.Done():
		return lease.Result{}, ctx.Err()
	}
}
