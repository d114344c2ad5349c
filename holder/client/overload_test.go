package client_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/lease"
)

func TestRejectedAcquiresBackOffTogether(t *testing.T) {
	for name, acquire := range map[string]func(*holder.Holder, context.Context, string) (*holder.Lease, error){
		"acquire": func(h *holder.Holder, ctx context.Context, key string) (*holder.Lease, error) {
			return h.Acquire(ctx, key)
		},
		"await": func(h *holder.Holder, ctx context.Context, key string) (*holder.Lease, error) {
			return h.Await(ctx, key)
		},
	} {
		withWarmClient(t, func(t *testing.T, nodes []*backend, c *client.Client) {
			h, err := holder.New(c, holder.Config{Owner: "o", TTL: time.Minute, Clock: lease.NewSystemClock()})
			require.NoError(t, err)
			defer h.Close()
			rejectWith(&lease.ExhaustedError{RetryAfter: time.Second}, nodes...)
			const keys = 100
			var calls sync.WaitGroup
			for i := range keys {
				calls.Go(func() {
					_, err := acquire(h, t.Context(), fmt.Sprint(i))
					assert.NoError(t, err)
				})
			}
			time.Sleep(10 * time.Second)
			if retries := totalCalls(nodes) - keys; retries > 15 {
				t.Errorf("%s: %d retries in 10 s, want at most 15", name, retries)
			}
			delayResponses(0, nodes...)
			began := time.Now()
			calls.Wait()
			if took := time.Since(began); took > 4*time.Second {
				t.Errorf("%s: recovery took %v, want at most 4s", name, took)
			}
		})
	}
}

func TestRenewSessionHasItsOwnHedgeDelayAndBudget(t *testing.T) {
	withWarmClient(t, func(t *testing.T, nodes []*backend, c *client.Client) {
		opened, err := c.OpenSession(t.Context(), lease.OpenSessionRequest{Owner: "o", TTL: time.Minute})
		require.NoError(t, err)
		delayResponses(3*time.Second, nodes...)
		var calls sync.WaitGroup
		defer calls.Wait()
		for range 20 { // these spend their budgets
			calls.Go(func() { _, _ = c.Get(t.Context(), lease.GetRequest{Key: "k"}) })
			calls.Go(func() { _, _ = c.BatchRenew(t.Context(), nil) })
		}
		time.Sleep(510 * time.Millisecond)
		delayResponses(0, nodes[1:]...)
		clock := lease.NewSystemClock()
		began := clock.Monotonic()
		renewed, err := c.RenewSession(t.Context(), lease.RenewSessionRequest{Session: opened.Session.ID, Owner: "o", Clock: clock})
		require.NoError(t, err)
		require.Equal(t, 500*time.Millisecond, renewed.SentAt-began, "send time of the hedge")
	})
}
