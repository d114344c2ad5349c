package workload_test

import (
	"context"
	"reflect"
	"testing"
	"time"

	"github.com/leasenode/leasenode/internal/test/bubble"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/workload"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

func TestProbe(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		recorder := history.NewRecorder(nil)
		memory := leasetest.NewMemory(lease.NewSystemClock())
		now := sinceNow()
		time.Sleep(time.Second)
		workload.Probe(t.Context(), workload.ProbeOptions{
			Endpoints: []workload.Endpoint{{Node: "n1", Store: memory}, {Node: "n2", Store: failing{lease.ErrUnavailable}}},
			Prefix:    "probe/", Now: now, Healed: time.Second, Timeout: 5 * time.Second, Sink: recorder,
		})
		run := recorder.Run()
		want := []history.Recovery{{Node: "n1", Healed: time.Second, Served: time.Second}, {Node: "n2", Healed: time.Second, Served: -1}}
		if !reflect.DeepEqual(run.Recoveries, want) {
			t.Errorf("%+v, want %+v", run.Recoveries, want)
		}
		if took := now(); took < 6*time.Second || took > 7*time.Second {
			t.Errorf("it took until %v", took)
		}
	})
}

// A node that reads and cannot write does not serve.
func TestAProbeWrites(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		recorder := history.NewRecorder(nil)
		memory := leasetest.NewMemory(lease.NewSystemClock())
		workload.Probe(t.Context(), workload.ProbeOptions{
			Endpoints: []workload.Endpoint{{Node: "n1", Store: readOnly{failing{lease.ErrUnavailable}, memory}}},
			Now:       sinceNow(), Timeout: time.Second, Sink: recorder,
		})
		if run := recorder.Run(); len(run.Recoveries) != 1 || run.Recoveries[0].Served >= 0 {
			t.Errorf("%+v", run.Recoveries)
		}
	})
}

type readOnly struct {
	failing
	reads workload.Store
}

func (r readOnly) Get(ctx context.Context, req lease.GetRequest) (lease.Result, error) {
	return r.reads.Get(ctx, req)
}

// A node with a slow disk has recovered, even if every write takes over a second.
func TestAProbeWaitsForASlowNode(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		const bound = 20 * time.Second
		got := probeSlowNode(t.Context(), 3*time.Second, bound)
		if len(got) != 1 || got[0].Served < 0 || got[0].Served > bound {
			t.Errorf("%+v, want that it has served within %v", got, bound)
		}
	})
}

func TestAProbeOfANodeThatHangsEndsAtItsBound(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		const bound = 20 * time.Second
		now := sinceNow()
		got := probeSlowNode(t.Context(), time.Hour, bound)
		if len(got) != 1 || got[0].Served >= 0 || now() < bound || now() > bound+2*time.Second {
			t.Errorf("%+v after %v, want that it has not served, after %v", got, now(), bound)
		}
	})
}

func TestAProbeEndsWithItsContext(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		const end = 30 * time.Second
		now := sinceNow()
		ctx, cancel := context.WithTimeout(t.Context(), end)
		defer cancel()
		if got := probeSlowNode(ctx, time.Hour, time.Minute); len(got) != 0 || now() != end {
			t.Errorf("%+v after %v, want nothing after %v", got, now(), end)
		}
	})
}

// probeSlowNode returns what a probe says of a node at which a write takes delay.
func probeSlowNode(ctx context.Context, delay, bound time.Duration) []history.Recovery {
	recorder := history.NewRecorder(nil)
	workload.Probe(ctx, workload.ProbeOptions{
		Endpoints: []workload.Endpoint{{Node: "n1", Store: slowWrites{leasetest.NewMemory(lease.NewSystemClock()), delay}}},
		Now:       sinceNow(), Timeout: bound, Sink: recorder,
	})
	return recorder.Run().Recoveries
}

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
