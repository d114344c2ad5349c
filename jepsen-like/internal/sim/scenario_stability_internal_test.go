package sim

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/internal/test/testsize"
)

// checkStable checks that a lasting fault of one node does not cause election after election. While inject
// runs, the term may grow by at most 2, and a holder with a TTL of 10 s must keep its lease.
func checkStable(t *testing.T, inject func(s *scenario, leader int)) {
	runScenario(t, threeNodes, noSetup, func(s *scenario) {
		leader := s.awaitLeader()
		h, cleanup := s.newHolder(h1, 10*time.Second)
		defer cleanup()
		ctx, cancel := withTimeout(time.Minute)
		defer cancel()
		l, err := h.Acquire(ctx, "k")
		require.NoError(s.t, err)
		held := l.Context() // ends if the lease is fenced
		before := s.term()
		inject(s, leader)
		if after := s.term(); after-before >= 3 {
			s.t.Errorf("the term went from %d to %d, want an increase below 3", before, after)
		}
		if held.Err() != nil || !l.Held() {
			s.t.Errorf("the lease was not held all the time: %v", l.Check())
		}
	})
}

// term returns the highest term that any node reports.
func (s *scenario) term() uint64 {
	s.t.Helper()
	highest := uint64(0)
	for _, addr := range s.Endpoints() {
		client, err := client.Dial([]string{addr}, client.WithFixedEndpoints(), client.WithDialer(s.dialFrom(plainClientHost)))
		require.NoError(s.t, err)
		ctx, cancel := withTimeout(5 * time.Second)
		if status, err := client.Status(ctx); err == nil {
			highest = max(highest, status.Term)
		}
		cancel()
		_ = client.Close()
	}
	return highest
}

// The leader can send, but not receive.
func TestOneWayLossToTheLeader(t *testing.T) {
	skipIfShort(t)
	checkStable(t, oneWayFor(time.Minute, inbound))
}

// The leader can receive, but not send.
func TestOneWayLossFromTheLeader(t *testing.T) {
	checkStable(t, oneWayFor(testsize.Pick(time.Minute, 15*time.Second), outbound))
}

// oneWayFor returns a fault that cuts one direction of the leader's links for that long, and then waits as
// long again.
func oneWayFor(length time.Duration, d direction) func(s *scenario, leader int) {
	return func(s *scenario, leader int) {
		s.setPeerLinksOneWay(leader, d, faults.LinkState{Cut: true})
		time.Sleep(length)
		s.setPeerLinksOneWay(leader, d, faults.LinkState{})
		time.Sleep(length)
	}
}

// The node is partitioned or healed every 5 s for 10 minutes.
func TestFlappingFollower(t *testing.T) {
	skipIfShort(t)
	checkStable(t, func(s *scenario, leader int) { s.flap((leader + 1) % 3) })
}

func TestFlappingLeader(t *testing.T) {
	skipIfShort(t)
	checkStable(t, func(s *scenario, leader int) { s.flap(leader) })
}

func (s *scenario) flap(i int) {
	for range 60 {
		s.isolate(i)
		time.Sleep(5 * time.Second)
		s.heal(i)
		time.Sleep(5 * time.Second)
	}
}
