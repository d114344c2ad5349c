package admission

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/lease"
)

// The limiter gives each client (a "flow") its own slots and its own queue. A request takes as many slots as its
// weight.
const (
	slots   = 4
	waiting = 3 // the length of the queue
)

// mustAcquire takes weight slots for client, and returns a function that frees them. Its context is already canceled,
// so it fails the test if the client has to wait.
func mustAcquire(t *testing.T, lim *limiter, client string, weight int) (done func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	done, err := lim.acquire(ctx, client, weight)
	if err != nil {
		t.Fatalf("%s has to wait: %v", client, err)
	}
	return done
}

// One flow fills its slots and its queue. Another flow is unaffected. One freed slot then passes through the
// queue in order.
func TestLimiterQueuesPerFlow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lim := newLimiter(slots, waiting, 0, NewThrottledCalls().WithLabelValues("test"))
		var busy []func()
		for range slots {
			busy = append(busy, mustAcquire(t, lim, "flood", 1))
		}
		served := make(chan int, waiting)
		for i := range waiting {
			go func() {
				done, err := lim.acquire(t.Context(), "flood", 1)
				if err != nil {
					t.Error(err)
				}
				served <- i
				defer done()
			}()
			synctest.Wait()
		}
		if n := lim.flows["flood"].waiting; n != waiting || len(served) > 0 {
			t.Errorf("%d queued and %d admitted, want all queued", n, len(served))
		}
		if _, err := lim.acquire(t.Context(), "flood", 1); lease.CodeOf(err) != lease.CodeExhausted {
			t.Errorf("acquire with a full queue = %v, want EXHAUSTED", err)
		}

		mustAcquire(t, lim, "other", slots)()

		busy[0]() // frees one slot
		synctest.Wait()
		if order := []int{<-served, <-served, <-served}; !slices.IsSorted(order) {
			t.Errorf("admission order = %v, want FIFO", order)
		}
	})
}

// A request that needs more slots than exist waits until all are free, and a later small one does not overtake
// it.
func TestLimiterAdmitsOversizedRequestInOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lim := newLimiter(slots, waiting, 0, NewThrottledCalls().WithLabelValues("test"))
		small := mustAcquire(t, lim, "c", 1)
		var served []string
		for _, w := range []struct {
			name   string
			weight int
		}{{"large", 9 * slots}, {"small", 1}} {
			go func() {
				done, err := lim.acquire(t.Context(), "c", w.weight)
				if err != nil {
					t.Error(err)
				}
				served = append(served, w.name)
				done()
			}()
			synctest.Wait()
		}
		if len(served) > 0 {
			t.Errorf("admitted %v while a slot was held, want none", served)
		}
		small()
		synctest.Wait()
		if fmt.Sprint(served) != "[large small]" {
			t.Errorf("admitted %v, want [large small]", served)
		}
	})
}

func TestLimiterCancellationFreesSlot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lim := newLimiter(slots, waiting, 0, NewThrottledCalls().WithLabelValues("test"))
		busy := mustAcquire(t, lim, "c", slots)
		cause := errors.New("gone")
		ctx, cancel := context.WithCancelCause(t.Context())
		ended := make(chan error, 1)
		go func() {
			_, err := lim.acquire(ctx, "c", 1)
			ended <- err
		}()
		synctest.Wait()
		cancel(cause)
		if err := <-ended; !errors.Is(err, cause) || !errors.Is(err, lease.ErrUnavailable) {
			t.Errorf("acquire = %v, want ErrUnavailable with the cause", err)
		}
		busy()
		mustAcquire(t, lim, "c", slots)()
		require.Empty(t, lim.flows)
	})
}
