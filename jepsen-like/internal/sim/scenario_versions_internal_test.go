package sim

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/lease"
)

// oldBinary makes a node support the current entry version, and newBinary the next one.
func oldBinary(m *nodeHost) { m.version = fsm.EntryVersion }
func newBinary(m *nodeHost) { m.version = nextVersion }

// entryVersion returns the entry version that the cluster writes.
func entryVersion(t *testing.T, s *scenario) (version uint64) {
	t.Helper()
	err := s.call(func(ctx context.Context, c *client.Client) error {
		settings, err := c.Settings(ctx)
		version = settings["entry-version"]
		return err
	})
	assert.NoError(t, err)
	return version
}

// The version is not raised until the last member supports it, even a learner.
func TestUpgradeWaitsForLearner(t *testing.T) {
	old := func(c *Cluster) {
		initialMembers(1)(c)
		for _, m := range c.machines {
			oldBinary(m)
			m.tuning.VersionDelay = time.Second
		}
	}
	runScenario(t, 2, old, func(s *scenario) {
		s.addLearners(1)
		s.granted(0, "k", "o", time.Hour)
		s.restart(0, newBinary)
		time.Sleep(5 * time.Second)
		if version := entryVersion(t, s); version == nextVersion {
			s.caught("an entry that a member does not support", "the version is %d", version)
			return
		}
		s.restart(1, newBinary)
		time.Sleep(5 * time.Second)
		if version := entryVersion(t, s); version != nextVersion {
			t.Errorf("entry version %d after the upgrade, want %d", version, nextVersion)
		}
	})
}

// A node that cannot apply the log is not added, and does not replace a member.
func TestAddMemberRejectsOlderBinary(t *testing.T) {
	upgraded := func(c *Cluster) {
		initialMembers(3)(c)
		for _, m := range c.machines {
			newBinary(m)
			m.tuning.VersionDelay = time.Second
		}
	}
	runScenario(t, 4, upgraded, func(s *scenario) {
		s.leader()
		time.Sleep(5 * time.Second)
		s.restart(2, func(m *nodeHost) { m.wipeLocked(); oldBinary(m) })
		s.restart(3, oldBinary)
		s.checkRejected(lease.MemberAdd, 3, "upgrade its binary")
		s.checkRejected(lease.MemberReplace, 2, "upgrade its binary")
		s.checkVoters("n1", "n2", "n3")
		s.restart(2, newBinary)
		s.change(lease.MemberReplace, 2)
		s.change(lease.MemberPromote, 2)
	})
}

// The version that a member reported before a restart does not apply to its next process.
func TestUpgradeIsCanceledByMemberDowngrade(t *testing.T) {
	old := func(c *Cluster) {
		initialMembers(1)(c)
		for _, m := range c.machines {
			oldBinary(m)
			m.tuning.VersionDelay = 10 * time.Second
		}
	}
	runScenario(t, 2, old, func(s *scenario) {
		s.addLearners(1)
		s.restart(0, newBinary)
		for down := 7 * time.Second; down < 9*time.Second; down += 400 * time.Millisecond { // one restart coincides with the leader's query
			s.restart(1, newBinary)
			_ = s.Kill(1)
			time.Sleep(down)
			s.restart(1, oldBinary)
		}
		if version := entryVersion(t, s); version == nextVersion {
			s.caught("an entry that a member does not support", "the version is %d", version)
		}
	})
}
