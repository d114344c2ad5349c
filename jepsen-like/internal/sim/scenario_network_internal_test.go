package sim

import (
	"testing"
	"time"

	"github.com/leasenode/leasenode/internal/chaos/faults"
)

// A follower forwards reads to the leader. Here all existing connections become half-open: they drop data
// without an error, even after the links heal. The nodes must notice that, and connect again.
func TestHalfOpenPeerConnectionsAreClosed(t *testing.T) {
	runScenario(t, threeNodes, noSetup, func(s *scenario) {
		s.awaitLeader()
		for i := range s.machines {
			s.waitUntil("each node serves", func() bool { return s.servesRead(i) })
		}
		for i := range s.machines {
			s.setPeerLinks(i, faults.LinkState{HalfOpen: true})
		}
		time.Sleep(time.Second)
		for i := range s.machines {
			s.heal(i)
		}
		healed := time.Now()
		for i := range s.machines {
			s.waitUntil(nodeName(i)+" serves again", func() bool { return s.servesRead(i) })
		}
		if took := time.Since(healed); took > 20*time.Second {
			s.t.Errorf("recovery took %v, want at most 20s", took)
		}
	})
}

// Two nodes that wait for a third must back off between handshakes.
func TestBootstrapBacksOffWhilePeerIsMissing(t *testing.T) {
	skipInit := func(c *Cluster) { c.firstStart.Do(func() {}) }
	runScenario(t, threeNodes, skipInit, func(s *scenario) {
		_ = s.Kill(n3) // before its first handshake
		time.Sleep(time.Second)
		connections := func() int {
			s.network.mu.Lock()
			defer s.network.mu.Unlock()
			return s.network.made
		}
		before := connections()
		time.Sleep(10 * time.Second)
		if n := connections() - before; n > 200 {
			s.t.Errorf("%d connections in 10s, want at most 200", n)
		}
	})
}
