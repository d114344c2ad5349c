package client_test

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/lease"
)

// These tests check that a client does not add to an overload. withWarmClient runs three fake nodes in virtual
// time. rejectWith makes nodes reject every call, and delayResponses makes them serve calls with a delay.
//
// If a node is slow to respond, the client "hedges": it sends a copy of the request to another node. A budget limits
// how often it may do that.

// A hundred acquires are all told to retry after a second. Together they must retry about once a second, not a hundred
// times. When the overload ends, they must all succeed soon.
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

// Hundreds of calls queue for tokens. All leases depend on the session's renewal, so its retry must not wait for them.
func TestRenewalsGetTheBudgetFirst(t *testing.T) {
	withWarmClient(t, func(t *testing.T, nodes []*backend, c *client.Client) {
		opened, err := c.OpenSession(t.Context(), lease.OpenSessionRequest{Owner: "o", TTL: time.Minute})
		require.NoError(t, err)
		rejectWith(lease.ErrUnavailable, nodes...)
		var calls sync.WaitGroup
		defer calls.Wait()
		for range 300 {
			calls.Go(func() { timeGet(t, c) })
		}
		time.Sleep(10 * time.Second)

		// The first attempt fails, and the retry succeeds.
		began := time.Now()
		_, err = c.RenewSession(t.Context(), lease.RenewSessionRequest{
			Session:   opened.Session.ID,
			Owner:     "o",
			OnAttempt: func(error) { delayResponses(0, nodes...) },
		})
		require.NoError(t, err)
		require.Less(t, time.Since(began), 500*time.Millisecond)
	})
}

// countingClock counts its readings. A client makes one for each attempt of a batch.
type countingClock struct {
	lease.Clock
	readings atomic.Int64
}

func (c *countingClock) Monotonic() time.Duration {
	c.readings.Add(1)
	return c.Clock.Monotonic()
}

// A batch of the maximum size is expensive for a node. Whatever the fault, the client must send it only a few times.
func TestFullBatchIsRarelyRepeated(t *testing.T) {
	for name, tc := range map[string]struct {
		fault       func([]*backend)
		maxAttempts int64
		maxDuration time.Duration
		wantErr     bool
	}{
		"busy": {
			fault:       func(nodes []*backend) { delayResponses(3*time.Second, nodes...) },
			maxAttempts: 3, // one for each node
			maxDuration: 3 * time.Second,
		},
		"frozen": {
			fault:       func(nodes []*backend) { delayResponses(time.Hour, nodes[0]) },
			maxAttempts: 2,
			maxDuration: 500 * time.Millisecond, // the hedge reaches another node
		},
		"unavailable": {
			fault:       func(nodes []*backend) { rejectWith(lease.ErrUnavailable, nodes...) },
			maxAttempts: 1 + burst + reserve + 4, // the first, a full budget, and its refill in 4 s
			maxDuration: 4 * time.Second,         // the call's timeout
			wantErr:     true,
		},
	} {
		withWarmClient(t, func(t *testing.T, nodes []*backend, c *client.Client) {
			tc.fault(nodes)
			clock := &countingClock{Clock: lease.NewSystemClock()}
			began := time.Now()
			batch := slices.Repeat([]lease.RenewRequest{{
				Key:   "k",
				Owner: "o",
				Epoch: 1,
				TTL:   time.Minute,
				Clock: clock,
			}}, lease.MaxBatchRenew)
			_, err := c.BatchRenew(timeoutContext(t, 4*time.Second), batch)
			assert.LessOrEqual(t, clock.readings.Load(), tc.maxAttempts, "%s: attempts", name)
			assert.LessOrEqual(t, time.Since(began), tc.maxDuration, name)
			assert.Equal(t, tc.wantErr, err != nil, "%s: BatchRenew = %v", name, err)
		})
	}
}
