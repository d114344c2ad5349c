package sim

import (
	"testing"
	"time"

	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/internal/consensus/storage"
	"github.com/leasenode/leasenode/lease"
)

// Acknowledged writes survive a crash of all nodes. Writes that complete after the crash are discarded.
func TestCrashOfAllNodes(t *testing.T) {
	for _, log := range storage.LogKinds() {
		t.Run(string(log), func(t *testing.T) { crashAll(t, log) })
	}
}

func crashAll(t *testing.T, log storage.LogKind) {
	runScenarioOn(t, log, 3, nil, func(s *scenario) {
		leader := s.leader()
		latest := s.granted(leader, "k", "o", time.Hour).Record.Epoch
		for i := range s.machines {
			s.disk(i, faults.DiskHanging)
		}
		s.send(leader, "lost")
		time.Sleep(100 * time.Millisecond)
		for i := range s.machines {
			_ = s.Kill(i) // unblocks the killed process's disk writes
			s.disk(i, faults.DiskHealthy)
		}
		s.StartAll()
		leader = s.leader()
		ctx, cancel := withTimeout(time.Second)
		defer cancel()
		for key, want := range map[string]uint64{"k": latest, "lost": 0} {
			result, err := s.direct[leader].Get(ctx, lease.GetRequest{Key: key})
			if err != nil || result.Record.Epoch != want {
				s.t.Errorf("%s has epoch %d, %v, want %d", key, result.Record.Epoch, err, want)
			}
		}
	})
}
