package workload_test

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/conformance"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/workload"
	"github.com/leasenode/leasenode/jepsen-like/reporter"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// runHolders runs three holders that contend for a key for two minutes of virtual time.
// wrap can add a bug to the store that they share.
func runHolders(t *testing.T, wrap func(lease.Store) lease.Store, seed uint64) history.Run {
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
				Seed: seed + uint64(n), Name: name, Key: "a key", TTL: time.Second, Store: wrap(memory),
				Clock: lease.NewSystemClock(), Now: now, Resource: resource, Sink: ledger.Of(name),
			})
			assert.NoError(t, err)
		})
	}
	wg.Wait()
	ledger.Close()
	return recorder.Run()
}

func correctStore(s lease.Store) lease.Store { return s }

// overlap returns how long local views of different grants overlap. A local view is a time during which a holder
// believes that it has the lease.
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
	synctest.Test(t, func(t *testing.T) {
		run := runHolders(t, correctStore, 1)
		if worst := overlap(run.LocalViews); worst > 0 {
			t.Errorf("local views overlap by %v, want 0", worst)
		}

		// That proves something only if the holders were busy.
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
		assert.Len(t, holders, 3)
		assert.GreaterOrEqual(t, len(run.LocalViews), 20, "local views")
		assert.GreaterOrEqual(t, held, 30*time.Second, "total time held")
		assert.GreaterOrEqual(t, len(run.Writes), 200, "writes")
		assert.NotZero(t, rejected, "rejected writes")
	})
}

func TestHoldersOverlapOnBrokenStore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		run := runHolders(t, conformance.BrokenStores()["EvictsHolder"], 1)
		if overlap(run.LocalViews) < 50*time.Millisecond {
			t.Errorf("overlap = %v, want at least 50ms", overlap(run.LocalViews))
		}
	})
}

// Late writes give the resource something to reject.
func TestResourceOrdersWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		writes := runHolders(t, correctStore, 7).Writes
		slices.SortFunc(writes, func(a, b history.Write) int { return a.Seq - b.Seq })
		var highest uint64
		for i, w := range writes {
			require.Equal(t, i+1, w.Seq)
			require.Equal(t, w.Token >= highest, w.Accepted, "acceptance of %+v after token %d", w, highest)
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
	assert.LessOrEqual(c.t, span.From, now, "the view starts in the future")
	assert.GreaterOrEqual(c.t, span.From, now-time.Millisecond, "the view starts in the past")
	assert.Greater(c.t, span.Until, span.From, "the view is empty")
	assert.LessOrEqual(c.t, span.Until, now+untilDeadline, "the view outlasts the deadline")
	c.HoldSink.Held(g, span)
}

func TestLocalViewEndsAtDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		now := sinceNow()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		ledger := workload.NewLedger(0, history.NewRecorder(nil))
		err := workload.Hold(ctx, workload.HoldOptions{
			Name: "h", Key: "k", TTL: time.Second, Store: leasetest.NewMemory(lease.NewSystemClock()), Clock: lease.NewSystemClock(),
			Now: now, Resource: workload.NewMemoryResource(now), Sink: deadlineSink{HoldSink: ledger.Of("h"), t: t, now: now},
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
