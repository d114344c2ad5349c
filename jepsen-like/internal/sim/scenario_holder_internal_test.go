package sim

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/internal/chaos/faults"
)

// In these scenarios, the holder h1 learns late of its grant, and then cannot renew. It must stop before the
// cluster grants the key to h2. If it counted a full TTL from the response, both would hold the key.

// acquireLate acquires key with h, which is holder h1, while a fault affects the responses for the given
// length. It then partitions h1.
func (s *scenario) acquireLate(h *holder.Holder, key string, fault faults.LinkState, length time.Duration) *holder.Lease {
	s.t.Helper()
	for _, warm := range []string{"warm", "warmer"} { // connects to the leader
		ctx, cancel := withTimeout(time.Minute)
		_, err := h.Acquire(ctx, warm)
		require.NoError(s.t, err)
		cancel()
	}
	s.setLinksToHolder(h1, fault)
	timer := time.AfterFunc(length, func() { s.setLinksToHolder(h1, faults.LinkState{}) })
	defer timer.Stop()
	ctx, cancel := withTimeout(time.Minute)
	defer cancel()
	l, err := h.Acquire(ctx, key)
	require.NoError(s.t, err)
	s.setLinksToHolder(h1, faults.LinkState{Cut: true})
	s.setLinksFromHolder(h1, faults.LinkState{Cut: true})
	return l
}

// checkHandoff waits for key as holder h2, and checks that the first lease is no longer held.
func (s *scenario) checkHandoff(key string, first *holder.Lease, ttl time.Duration) {
	s.t.Helper()
	h, cleanup := s.newHolder(h2, ttl)
	defer cleanup()
	ctx, cancel := withTimeout(time.Minute)
	defer cancel()
	second, err := h.Await(ctx, key)
	require.NoError(s.t, err)
	if first.Held() && second.Held() {
		s.reportViolation("exclusion", "epochs %d and %d of %s are both held, the first for another %v",
			first.Epoch(), second.Epoch(), key, first.Remaining())
	}
}

// The deadline is measured from when the request was sent, however late the response is.
func TestAcquireDeadlineIgnoresResponseDelay(t *testing.T) {
	runScenario(t, threeNodes, noSetup, func(s *scenario) {
		s.awaitLeader()
		const ttl = 3 * time.Second
		h, cleanup := s.newHolder(h1, ttl)
		defer cleanup()
		s.checkHandoff("k", s.acquireLate(h, "k", faults.LinkState{Cut: true}, 900*time.Millisecond), ttl)
	})
}

// The first attempt succeeds, but its response is lost. The retry must use the remaining time, not the full
// TTL.
func TestAcquireRetryUsesRemainingTime(t *testing.T) {
	runScenario(t, threeNodes, noSetup, func(s *scenario) {
		s.awaitLeader()
		const ttl = 10 * time.Second
		h, cleanup := s.newHolder(h1, ttl)
		defer cleanup()

		// The connection is reset before each delayed response arrives. A delay alone would not do, because
		// the first attempt would stay open and receive its response.
		lost := faults.LinkState{Delay: 50 * time.Millisecond, ResetEvery: 40 * time.Millisecond}
		s.checkHandoff("k", s.acquireLate(h, "k", lost, ttl/3), ttl)
	})
}
