package sim

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/lease"
)

func TestSaturatedClusterKeepsItsOwnersAndRecovers(t *testing.T) {
	t.Parallel()
	lowRenewalLimit := func(c *Cluster) {
		for _, m := range c.machines {
			m.limits.tuning.RenewalLoad = 2e-5
		}
	}
	runScenario(t, 3, lowRenewalLimit, func(s *scenario) {
		s.leader()
		var cleanups []func()
		defer func() {
			for _, cleanup := range cleanups {
				cleanup()
			}
		}()
		acquire := func(key int, timeout time.Duration) (*holder.Lease, error) {
			h, cleanup := s.holder(0, time.Second) // the load follows the number of holders
			cleanups = append(cleanups, cleanup)
			ctx, cancel := withTimeout(timeout)
			defer cancel()
			return h.Acquire(ctx, fmt.Sprint("k", key))
		}
		var held []*holder.Lease
		for ; ; time.Sleep(100 * time.Millisecond) {
			l, err := acquire(len(held), 3*time.Second)
			if lease.RetryAfter(err) > 0 {
				break
			}
			held = append(held, l)
			if err != nil || len(held) > 200 {
				s.t.Fatalf("Acquire() of lease %d = %v, want an overload rejection within 200 leases", len(held), err)
			}
		}
		for _, l := range held {
			if err := l.Check(); err != nil {
				s.t.Errorf("a held lease was fenced: %v", err)
			}
			assert.NoError(s.t, l.Release(s.t.Context()))
		}
		if _, err := acquire(len(held), time.Minute); err != nil {
			s.t.Errorf("Acquire() without load = %v, want nil", err)
		}
	})
}
