package sim

import (
	"context"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
)

// A node whose disk was wiped has forgotten the grants that it acknowledged. If it could still vote, a quorum
// without those grants could form, and grant their epochs again.

// wipe empties the data directory of the stopped node i.
func (s *scenario) wipe(i int) {
	s.t.Helper()
	s.mu.Lock()
	defer s.mu.Unlock()
	m := s.machines[i]
	if m.process != nil {
		s.t.Fatalf("cannot wipe %s: it is running", m.config.ID)
	}
	require.NoError(s.t, os.RemoveAll(m.dir))
	require.NoError(s.t, os.Mkdir(m.dir, 0o700))
}

// grantNTimes grants a key n times, lets each lease expire, and returns the latest epoch.
func (s *scenario) grantNTimes(key string, n int) uint64 {
	var epoch uint64
	leader := s.awaitLeader()
	for range n {
		epoch = s.acquireUntilGranted(leader, key, "o", lease.MinTTL).Record.Epoch
		time.Sleep(2 * lease.MinTTL)
	}
	return epoch
}

// checkNoEpochReuse keeps acquiring key on the nodes, and fails if one grants an epoch up to latest.
func (s *scenario) checkNoEpochReuse(key string, latest uint64, nodes ...int) {
	length := testsize.Pick(20*time.Second, 8*time.Second)
	for began := time.Now(); time.Since(began) < length; time.Sleep(100 * time.Millisecond) {
		for _, i := range nodes {
			if result, err := s.acquire(i, key, "again", time.Second); err == nil && result.Record.Epoch <= latest {
				s.reportViolation("epochs", "epoch %d was granted again, after %d", result.Record.Epoch, latest)
				return
			}
		}
	}
}

// A node acknowledges entries and restarts with an empty disk. It must not form a quorum with a node that
// lacks them.
func TestWipedNodeFormsNoQuorum(t *testing.T) {
	runScenario(t, threeNodes, noSetup, func(s *scenario) {
		s.awaitLeader()
		_ = s.Kill(n3)
		latest := s.grantNTimes("k", 3) // only n1 and n2 have these
		_ = s.Kill(n1)
		_ = s.Kill(n2)
		s.wipe(n2)
		_ = s.Start(n2)
		_ = s.Start(n3)
		s.checkNoEpochReuse("k", latest, n2, n3)
	})
}

// Two wiped nodes of three must not bootstrap a second cluster.
func TestWipedQuorumCannotBootstrap(t *testing.T) {
	runScenario(t, threeNodes, noSetup, func(s *scenario) {
		latest := s.grantNTimes("k", 2)
		_ = s.Kill(n1)
		_ = s.Kill(n2)
		_ = s.Kill(n3)
		s.wipe(n1)
		s.wipe(n2)
		_ = s.Start(n1)
		_ = s.Start(n2)
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		defer cancel()
		_ = s.Init(ctx, apiAddr(n1), apiAddr(n2)) // a mistake, which must have no effect
		s.checkNoEpochReuse("k", latest, n1, n2)
	})
}
