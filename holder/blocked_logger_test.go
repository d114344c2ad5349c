package holder_test

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/internal/test/logtest"
	"github.com/leasenode/leasenode/lease"
)

func TestBlockedLoggerDoesNotDelayFencing(t *testing.T) {
	inLiveWorld(t, func(t *testing.T, w *harness) {
		const keys = 5
		h := w.holder("r1", lease.NewSystemClock(), func(c *holder.Config) { c.Logger = slog.New(logtest.Blocked(t.Context())) })
		var started, fenced, overdue atomic.Int32
		work := func(ctx context.Context, l *holder.Lease) error {
			started.Add(1)
			<-ctx.Done()
			if l.Check() != nil {
				fenced.Add(1)
				time.Sleep(margin) // overrun the hard deadline
			}
			return nil
		}
		var runs sync.WaitGroup
		for i := range keys {
			runs.Go(func() {
				_ = h.Run(t.Context(), fmt.Sprint(i), work, holder.WithReacquire(), holder.WithHardDeadline(func(*holder.Lease) { overdue.Add(1) }))
			})
		}
		time.Sleep(3 * ttl)
		want(t, "fenced while the store is reachable", fenced.Load(), 0)

		w.faulty.Partition()
		time.Sleep(ttl)
		want(t, "fenced", fenced.Load(), keys)
		want(t, "hard deadlines", overdue.Load(), keys)

		w.faulty.Heal()
		time.Sleep(ttl)
		want(t, "started", started.Load(), 2*keys)

		began := time.Now()
		succeed(t, "shut down", h.Shutdown(t.Context()))
		runs.Wait()
		want(t, "time to shut down", time.Since(began), time.Second)
	})
}
