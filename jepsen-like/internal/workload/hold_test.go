package workload_test

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/leasenode/leasenode/internal/test/bubble"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/workload"
	"github.com/leasenode/leasenode/jepsen-like/reporter"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// runHolders runs three holders that contend for a key for two minutes of virtual time.
func runHolders(t *testing.T, store func(lease.Store) lease.Store, seed uint64) history.Run {
	recorder := history.NewRecorder(nil)
	now := sinceNow()
	ledger := workload.NewLedger(0, recorder)
	resource := workload.NewMemoryResource(now)
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	memory := leasetest.NewMemory(lease.NewSystemClock())
	var wg sync.WaitGroup
	for n := range 3 {
		name := fmt.Sprintf("h%d", n+1)
		wg.Go(func() {
			err := workload.Hold(ctx, workload.HoldOptions{
				Seed: seed + uint64(n), Name: name, Key: "a key", TTL: time.Second, Store: store(memory),
				Clock: lease.NewSystemClock(), Now: now, Resource: resource, Sink: ledger.Of(name),
			})
			assert.NoError(t, err)
		})
	}
	wg.Wait()
	ledger.Close()
	return recorder.Run()
}

// overlap returns how long local views of different grants overlap.
func overlap(views []history.LocalView) (worst time.Duration) {
	for i, a := range views {
		for _, b := range views[:i] {
			if a.Epoch != b.Epoch || a.Holder != b.Holder {
				worst = max(worst, min(a.Until, b.Until)-max(a.From, b.From))
			}
		}
	}
	return worst
}

func TestHoldersDoNotOverlapOnCorrectStore(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		run := runHolders(t, func(s lease.Store) lease.Store { return s }, 1)
		if worst := overlap(run.LocalViews); worst > 0 {
			t.Errorf("local views overlap by %v, want 0", worst)
		}
		holders := map[string]int{}
		var held time.Duration
		for _, b := range run.LocalViews {
			holders[b.Holder]++
			held += b.Until - b.From
		}
		rejected := 0
		for _, w := range run.Writes {
			if !w.Accepted {
				rejected++
			}
		}
		if len(holders) != 3 || len(run.LocalViews) < 20 || held < 30*time.Second || len(run.Writes) < 200 || rejected == 0 {
			t.Errorf("too little activity: holders %v; %d local views totaling %v; %d writes, %d rejected", holders, len(run.LocalViews), held, len(run.Writes), rejected)
		}
	})
}

func TestHoldersOverlapOnBrokenStore(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		run := runHolders(t, leasetest.BrokenStores()["EvictsHolder"], 1)
		if overlap(run.LocalViews) < 50*time.Millisecond {
			t.Errorf("overlap = %v, want at least 50ms", overlap(run.LocalViews))
		}
	})
}

// Late writes give the resource something to reject.
func TestResourceOrdersWrites(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		writes := runHolders(t, func(s lease.Store) lease.Store { return s }, 7).Writes
		slices.SortFunc(writes, func(a, b history.Write) int { return a.Seq - b.Seq })
		var highest uint64
		for i, w := range writes {
			if w.Seq != i+1 || w.Accepted != (w.Token >= highest) {
				t.Fatalf("write %d = %+v, want consecutive numbers, and acceptance exactly for tokens of at least %d", i+1, w, highest)
			}
			highest = max(highest, w.Token)
		}
	})
}

// deadlineSink fails the test if a local view extends past the local deadline.
type deadlineSink struct {
	workload.HoldSink
	t   *testing.T
	now func() time.Duration
}

func (c deadlineSink) Held(g reporter.Grant, span reporter.Span) {
	const untilDeadline = 800 * time.Millisecond // the TTL of 1 s, minus the default margin
	now := c.now()
	startsAtWrongTime := span.From > now || span.From < now-time.Millisecond
	if startsAtWrongTime || span.Until > now+untilDeadline || span.Until <= span.From {
		c.t.Errorf("at %v: invalid local view from %v until %v", now, span.From, span.Until)
	}
	c.HoldSink.Held(g, span)
}

func TestLocalViewEndsAtDeadline(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		now := sinceNow()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		ledger := workload.NewLedger(0, history.NewRecorder(nil))
		err := workload.Hold(ctx, workload.HoldOptions{
			Name: "h", Key: "k", TTL: time.Second, Store: leasetest.NewMemory(lease.NewSystemClock()), Clock: lease.NewSystemClock(),
			Now: now, Resource: workload.NewMemoryResource(now), Sink: deadlineSink{ledger.Of("h"), t, now},
		})
		if err != nil || ledger.Owner("k").Epoch < 5 {
			t.Errorf("Hold() = %v with %d grants, want nil and at least 5", err, ledger.Owner("k").Epoch)
		}
	})
}

func TestInvalidHolder(t *testing.T) {
	err := workload.Hold(t.Context(), workload.HoldOptions{Name: " ", Key: "k", TTL: time.Second})
	if err == nil {
		t.Error("Hold() with a blank owner succeeded, want an error")
	}
}
