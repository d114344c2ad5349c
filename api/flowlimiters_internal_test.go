package api

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasenode/leasenode/internal/test/bubble"
)

func TestPagesOfAClientThatFloodsHavePauses(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		c := newFlowLimiters()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		for range clientListings + throttledWaiting {
			go func() { _, _ = c.listings.Acquire(ctx, "flooding", 1) }()
		}
		synctest.Wait()
		for client, want := range map[string]time.Duration{"flooding": 9 * time.Millisecond, "other": 0} {
			done, err := c.acquirePage(ctx, client)
			if err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Millisecond)
			done()
			const allTurns = 1 << 20
			began := time.Now()
			if _, err := c.pages.Acquire(ctx, client, allTurns); err != nil || time.Since(began) != want {
				t.Errorf("%s: a page of 1 ms is followed by a pause of %v, want %v: %v", client, time.Since(began), want, err)
			}
		}
	})
}
