package holder_test

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/internal/test/logtest"
	"github.com/leasenode/leasenode/lease"
)

// The logger blocks forever. An outage must still fence all work and fire its hard deadlines, and the work must
// restart afterward. Shutdown waits only a second for the log.
func TestBlockedLoggerDoesNotDelayFencing(t *testing.T) {
	withLiveHarness(t, func(t *testing.T, w *harness) {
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
		assert.Zero(t, fenced.Load(), "fenced while the store is reachable")

		w.faulty.Partition()
		time.Sleep(ttl)
		assert.EqualValues(t, keys, fenced.Load(), "fenced")
		assert.EqualValues(t, keys, overdue.Load(), "hard deadlines")

		w.faulty.Heal()
		time.Sleep(ttl)
		assert.EqualValues(t, 2*keys, started.Load(), "started")

		began := time.Now()
		require.NoError(t, h.Shutdown(t.Context()))
		runs.Wait()
		assert.Equal(t, time.Second, time.Since(began), "time to shut down")
	})
}
