package sim

import (
	"context"
	"io"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/leasenode/leasenode/admin/backup"
	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/lease"
)

// These scenarios test upgrades. The entry version is the format of the log. The cluster switches to a newer
// one when all members have supported it for VersionDelay, and an older binary cannot apply the log after
// that.
//
// initialMembers(n) starts the cluster with its first n nodes. The others can be added as learners, which do
// not vote.

// oldBinary makes a node support the current entry version, and newBinary the next one.
func oldBinary(m *machine) { m.version = fsm.EntryVersion }
func newBinary(m *machine) { m.version = nextVersion }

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
	runScenario(t, twoNodes, old, func(s *scenario) {
		s.addLearners(n2)
		s.acquireUntilGranted(n1, "k", "o", time.Hour)
		s.restart(n1, newBinary)
		time.Sleep(5 * time.Second)
		if version := entryVersion(t, s); version == nextVersion {
			s.reportViolation("an entry that a member does not support", "the version is %d", version)
			return
		}
		s.restart(n2, newBinary)
		time.Sleep(5 * time.Second)
		if version := entryVersion(t, s); version != nextVersion {
			t.Errorf("entry version %d after the upgrade, want %d", version, nextVersion)
		}
	})
}

// Whether a seed takes a backup after its upgrade depends on timing, so this scenario always does.
func TestBackupOfUpgradedClusterIsChecked(t *testing.T) {
	upgraded := func(c *Cluster) {
		newBinary(c.machines[0])
		c.machines[0].tuning.VersionDelay = time.Millisecond
	}
	runScenario(t, oneNode, upgraded, func(s *scenario) {
		s.acquireUntilGranted(n1, "k", "o", time.Hour)
		time.Sleep(5 * time.Second)
		err := s.call(func(ctx context.Context, c *client.Client) error {
			summary, err := backup.Verify(io.Discard, func(w io.Writer) error { return downloadBackup(ctx, c, w) })
			assert.EqualValues(t, 1, summary.Keys)
			return err
		})
		assert.NoError(t, err)
		assert.EqualValues(t, nextVersion, entryVersion(t, s))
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
	runScenario(t, fourNodes, upgraded, func(s *scenario) {
		s.awaitLeader()
		time.Sleep(5 * time.Second) // the cluster switches to the new version
		s.restart(n3, func(m *machine) {
			m.wipeLocked()
			oldBinary(m)
		})
		s.restart(n4, oldBinary)
		s.checkRejected(lease.MemberReplace, n4, "upgrade its binary") // MemberAdd is rejected while n3 is down
		s.checkRejected(lease.MemberReplace, n3, "upgrade its binary")
		s.checkVoters("n1", "n2", "n3")
		s.restart(n3, newBinary)
		s.changeMember(lease.MemberReplace, n3)
		s.changeMember(lease.MemberPromote, n3)
	})
}

// n2 is upgraded, and then downgraded again. The leader must not switch to the new version because of what n2 reported
// before its restart.
func TestUpgradeIsCanceledByMemberDowngrade(t *testing.T) {
	old := func(c *Cluster) {
		initialMembers(1)(c)
		for _, m := range c.machines {
			oldBinary(m)
			m.tuning.VersionDelay = 10 * time.Second
		}
	}
	runScenario(t, twoNodes, old, func(s *scenario) {
		s.addLearners(n2)
		s.restart(n1, newBinary)

		// n2 runs the new binary for the 3 s that restart takes, and is then down for 7 s or more. So it returns with
		// the old binary about when the VersionDelay of 10 s ends. The downtime varies, so that one return coincides
		// with the leader's check of the versions.
		for down := 7 * time.Second; down < 9*time.Second; down += 400 * time.Millisecond {
			s.restart(n2, newBinary)
			_ = s.Kill(n2)
			time.Sleep(down)
			s.restart(n2, oldBinary)
		}
		if version := entryVersion(t, s); version == nextVersion {
			s.reportViolation("an entry that a member does not support", "the version is %d", version)
		}
	})
}
