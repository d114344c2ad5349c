package client_test

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/lease"
)

func TestRejectedAcquiresBackOffTogether(t *testing.T) {
	for name, acquire := range map[string]func(*holder.Holder, context.Context, string) (*holder.Lease, error){
		"acquire": (*holder.Holder).Acquire,
		"await": func(h *holder.Holder, ctx context.Context, key string) (*holder.Lease, error) {
			return h.Await(ctx, key)
		},
	} {
		withWarmClient(t, func(t *testing.T, nodes []*backend, c *client.Client) {
			h, err := holder.New(c, holder.Config{Owner: "o", TTL: time.Minute, Clock: lease.NewSystemClock()})
			if err != nil {
				t.Fatal(err)
			}
			defer h.Close()
			rejectWith(&lease.ExhaustedError{RetryAfter: time.Second}, nodes...)
			const keys = 100
			var calls sync.WaitGroup
			for i := range keys {
				calls.Go(func() {
					if _, err := acquire(h, t.Context(), fmt.Sprint(i)); err != nil {
						t.Error(err)
					}
				})
			}
			time.Sleep(10 * time.Second)
			if retries := totalCalls(nodes) - keys; retries > 15 {
				t.Errorf("%s: %d retries in 10 s", name, retries)
			}
			delayResponses(0, nodes...)
			began := time.Now()
			calls.Wait()
			if took := time.Since(began); took > 4*time.Second {
				t.Errorf("%s: recovery took %v", name, took)
			}
		})
	}
}

func TestBulkRenewalsAreRarelyRepeated(t *testing.T) {
	batch := slices.Repeat([]lease.RenewRequest{{Key: "k", Owner: "o", Epoch: 1, TTL: time.Minute}}, 101)
	for name, tc := range map[string]struct {
		fault    func([]*backend)
		attempts int // for 4 calls
	}{
		"busy":        {func(n []*backend) { delayResponses(900*time.Millisecond, n...) }, 4},
		"slow":        {func(n []*backend) { delayResponses(3*time.Second, n...) }, 6},
		"unavailable": {func(n []*backend) { rejectWith(lease.ErrUnavailable, n...) }, 4 * 22},
	} {
		withWarmClient(t, func(t *testing.T, nodes []*backend, c *client.Client) {
			tc.fault(nodes)
			var calls sync.WaitGroup
			for range 4 {
				calls.Go(func() { _, _ = c.BatchRenew(within(t, 4*time.Second), batch) })
			}
			calls.Wait()
			if n := totalCalls(nodes) - 1; n < 4 || n > tc.attempts {
				t.Errorf("%s: %d attempts, want 4 to %d", name, n, tc.attempts)
			}
		})
	}
}
