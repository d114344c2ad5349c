package sim

import (
	"context"
	"testing"
	"time"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/lease"
)

// earlier makes a node support the current entry version, and updated the next one.
func earlier(m *nodeHost) { m.version = fsm.EntryVersion }
func updated(m *nodeHost) { m.version = nextVersion }

// entryVersion returns the entry version that the cluster writes.
func entryVersion(t *testing.T, s *stage) (version uint64) {
	t.Helper()
	err := s.call(func(ctx context.Context, c *client.Client) error {
		settings, err := c.Settings(ctx)
		version = settings["entry-version"]
		return err
	})
	if err != nil {
		t.Error(err)
	}
	return version
}

// The version is not raised until the last member supports it, even a learner.
func TestALearnerWithAnEarlierProgram(t *testing.T) {
	old := func(c *Cluster) {
		foundedBy(1)(c)
		for _, m := range c.machines {
			earlier(m)
			m.tuning.VersionDelay = time.Second
		}
	}
	play(t, 2, old, func(s *stage) {
		s.addLearners(1)
		s.granted(0, "k", "o", time.Hour)
		s.restart(0, updated)
		time.Sleep(5 * time.Second)
		if version := entryVersion(t, s); version == nextVersion {
			s.caught("an entry that a member does not support", "the version is %d", version)
			return
		}
		s.restart(1, updated)
		time.Sleep(5 * time.Second)
		if version := entryVersion(t, s); version != nextVersion {
			t.Errorf("version %d after the upgrade", version)
		}
	})
}

// A node that would stop at the first entry is not added, and no member is removed for it.
func TestANewNodeWithAnEarlierProgram(t *testing.T) {
	upgraded := func(c *Cluster) {
		foundedBy(3)(c)
		for _, m := range c.machines {
			updated(m)
			m.tuning.VersionDelay = time.Second
		}
	}
	play(t, 4, upgraded, func(s *stage) {
		s.leader()
		time.Sleep(5 * time.Second)
		s.restart(2, func(m *nodeHost) { m.wipeLocked(); earlier(m) })
		s.restart(3, earlier)
		s.rejected(lease.MemberAdd, 3, "upgrade its binary")
		s.rejected(lease.MemberReplace, 2, "upgrade its binary")
		s.hasVoters("n1", "n2", "n3")
		s.restart(2, updated)
		s.change(lease.MemberReplace, 2)
		s.change(lease.MemberPromote, 2)
	})
}

// What the stopped process of a member has supported says nothing of the one that answers next.
func TestAMemberIsRolledBackWhileTheVersionIsDue(t *testing.T) {
	old := func(c *Cluster) {
		foundedBy(1)(c)
		for _, m := range c.machines {
			earlier(m)
			m.tuning.VersionDelay = 10 * time.Second
		}
	}
	play(t, 2, old, func(s *stage) {
		s.addLearners(1)
		s.restart(0, updated)
		for down := 7 * time.Second; down < 9*time.Second; down += 400 * time.Millisecond { // one ends while the leader asks
			s.restart(1, updated)
			_ = s.Kill(1)
			time.Sleep(down)
			s.restart(1, earlier)
		}
		if version := entryVersion(t, s); version == nextVersion {
			s.caught("an entry that a member does not support", "the version is %d", version)
		}
	})
}
