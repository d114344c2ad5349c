package retry

import (
	"sync"
	"testing"
	"time"

	"github.com/leasenode/leasenode/internal/test/bubble"
	"github.com/leasenode/leasenode/lease"
)

func TestLimitsOfSingleKeysAreNotPaced(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		for _, limit := range []*lease.ExhaustedError{{Key: "k", RetryAfter: time.Second}, {Quota: lease.QuotaWaiters, RetryAfter: time.Second}} {
			p := NewPacer()
			began := time.Now()
			var all sync.WaitGroup
			for range 20 {
				all.Go(func() { p.Wait(t.Context(), limit) })
			}
			all.Wait()
			if took := time.Since(began); took > 2*time.Second {
				t.Errorf("Wait(%v) took %v, want at most 2s", limit, took)
			}
		}
	})
}
