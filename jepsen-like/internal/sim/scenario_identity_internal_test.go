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

// grants grants a key n times and returns the latest epoch.
func (s *scenario) grants(key string, n int) uint64 {
	var epoch uint64
	leader := s.leader()
	for range n {
		epoch = s.granted(leader, key, "o", lease.MinTTL).Record.Epoch
		time.Sleep(2 * lease.MinTTL)
	}
	return epoch
}

// checkNoEpochReuse keeps acquiring key on the nodes, and fails if one grants an epoch up to latest.
func (s *scenario) checkNoEpochReuse(key string, latest uint64, nodes ...int) {
	for began := time.Now(); time.Since(began) < testsize.Pick(20*time.Second, 8*time.Second); time.Sleep(100 * time.Millisecond) {
		for _, i := range nodes {
			if result, err := s.acquire(i, key, "again", time.Second); err == nil && result.Record.Epoch <= latest {
				s.caught("epochs", "epoch %d was granted again, after %d", result.Record.Epoch, latest)
				return
			}
		}
	}
}

// A node acknowledges entries and restarts with an empty disk. It must not form a quorum with a node that
// lacks them.
func TestWipedNodeFormsNoQuorum(t *testing.T) {
	runScenario(t, 3, nil, func(s *scenario) {
		s.leader()
		_ = s.Kill(2)
		latest := s.grants("k", 3)
		_, _ = s.Kill(0), s.Kill(1)
		s.wipe(1)
		_, _ = s.Start(1), s.Start(2)
		s.checkNoEpochReuse("k", latest, 1, 2)
	})
}

// Two wiped nodes of three must not bootstrap a second cluster.
func TestWipedQuorumCannotBootstrap(t *testing.T) {
	runScenario(t, 3, nil, func(s *scenario) {
		latest := s.grants("k", 2)
		_, _, _ = s.Kill(0), s.Kill(1), s.Kill(2)
		s.wipe(0)
		s.wipe(1)
		_, _ = s.Start(0), s.Start(1)
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		defer cancel()
		_ = s.Init(ctx, apiAddr(0), apiAddr(1)) // a mistake, which must have no effect
		s.checkNoEpochReuse("k", latest, 0, 1)
	})
}
