package sim

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/lease"
)

// When renewals use too much of the leader's capacity, it rejects new leases in order to keep the existing
// ones. The test adds holders until that happens. No lease may be lost, and acquires must work again after
// the releases.
func TestSaturatedClusterKeepsItsOwnersAndRecovers(t *testing.T) {
	t.Parallel()
	lowRenewalLimit := func(c *Cluster) {
		for _, m := range c.machines {
			m.limits.tuning.RenewalLoad = 2e-5 // the share of the capacity that renewals may use
		}
	}
	runScenario(t, threeNodes, lowRenewalLimit, func(s *scenario) {
		s.awaitLeader()
		var cleanups []func()
		defer func() {
			for _, cleanup := range cleanups {
				cleanup()
			}
		}()
		acquire := func(key int, timeout time.Duration) (*holder.Lease, error) {
			h, cleanup := s.newHolder(h1, time.Second) // a new holder each time, since one renews all its leases at once
			cleanups = append(cleanups, cleanup)
			ctx, cancel := withTimeout(timeout)
			defer cancel()
			return h.Acquire(ctx, fmt.Sprint("k", key))
		}
		var held []*holder.Lease
		for ; ; time.Sleep(100 * time.Millisecond) {
			l, err := acquire(len(held), 3*time.Second)
			if lease.RetryAfter(err) > 0 { // rejected because of the overload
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
