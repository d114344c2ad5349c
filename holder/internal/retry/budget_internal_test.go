package retry

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
)

// spend lets one caller for each priority take tokens for d, and returns how many each got.
func spend(b *Budget, d time.Duration, callers ...Priority) []int {
	ctx, cancel := context.WithTimeout(context.Background(), d)
	defer cancel()
	got := make([]int, len(callers))
	var all sync.WaitGroup
	for i, p := range callers {
		all.Go(func() {
			for b.Take(ctx, p) {
				got[i]++
			}
		})
	}
	all.Wait()
	return got
}

// A caller must not wait much longer than the outage has lasted, which is usually an election.
func TestBucketPausesGrowWithTheOutage(t *testing.T) {
	b := newBucket()
	began := time.Now()
	for now := began; now.Sub(began) < time.Minute; {
		b.take(now, 0.5)
		pause := b.dueAt(Normal).Sub(now)
		assert.LessOrEqual(t, pause, min(10*time.Millisecond+now.Sub(began)/2, time.Second))
		now = now.Add(pause)
	}
}

func TestBudgetFavorsUrgentCallersWithoutStarvingOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		got := spend(NewBudget(), 1000*time.Second, Urgent, Urgent, Normal, Spare)
		assert.InDelta(t, 750, got[0]+got[1], 40, "urgent")
		assert.InDelta(t, 250, got[2], 20, "normal")
		assert.LessOrEqual(t, got[3], 1, "spare")
	})
}

func TestSpareCallersLeaveTheBurst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := NewBudget()
		assert.InDelta(t, 60+spareTokens, spend(b, time.Minute, Spare)[0], 2)
		assert.GreaterOrEqual(t, spend(b, 300*time.Millisecond, Normal)[0], 5)
	})
}

func TestBacklogDrainsOnceRetriesSucceed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := NewBudget()
		spend(b, time.Minute, Urgent)
		began := time.Now()
		var all sync.WaitGroup
		var sent atomic.Int64
		for range 10_000 {
			all.Go(func() {
				b.Take(t.Context(), Normal)
				if sent.Add(1) > 1 {
					assert.GreaterOrEqual(t, time.Since(began), 100*time.Millisecond, "before the first success")
				}
				time.Sleep(100 * time.Millisecond)
				b.Recovered()
			})
		}
		all.Wait()
		assert.Less(t, time.Since(began), 4*time.Second)
		assert.LessOrEqual(t, spend(b, 3*time.Second, Normal)[0], burst+2, "the burst of the next outage")
	})
}

func TestClosedBudgetBlocksNobody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := NewBudget()
		spend(b, time.Minute, Urgent)
		waiting := b.Request(Spare)
		began := time.Now()
		b.Close()
		<-waiting.Granted()
		assert.True(t, b.TryTake(Normal))
		assert.Zero(t, time.Since(began))
	})
}
