package sim

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/lease"
)

// earlier has a node announce the first version of log entries, and updated that of this program.
func earlier(m *nodeHost) { m.config.HoldVersion = 1 }
func updated(m *nodeHost) { m.config.HoldVersion = 0 }

// What needs a later version is refused until the last member supports it, even a learner.
func TestALearnerWithAnEarlierProgram(t *testing.T) {
	old := func(c *Cluster) {
		foundedBy(1)(c)
		for _, m := range c.machines {
			earlier(m)
			m.tuning.VersionDelay = time.Second
		}
	}
	evict := func(ctx context.Context, c *client.Client) error {
		_, err := c.Evict(ctx, lease.EvictRequest{Key: "k", Epoch: 1, Mode: lease.EvictAtEnd})
		return err
	}
	play(t, 2, old, func(s *stage) {
		s.addLearners(1)
		s.granted(0, "k", "o", time.Hour)
		s.restart(0, updated)
		time.Sleep(5 * time.Second)
		err := s.call(evict)
		if refusal, ok := errors.AsType[*lease.NotSupportedError](err); !ok || !slices.Equal(refusal.Members, []string{"n2"}) {
			s.caught("an entry that a member does not support", "evict: %v", err)
			return
		}
		s.restart(1, updated)
		time.Sleep(5 * time.Second)
		if err := s.call(evict); err != nil {
			t.Errorf("after the update: %v", err)
		}
	})
}

// A node that would stop at the first entry is not added, and no member is removed for it.
func TestANewNodeWithAnEarlierProgram(t *testing.T) {
	play(t, 4, foundedBy(3), func(s *stage) {
		s.leader()
		s.restart(2, func(m *nodeHost) { m.wipeLocked(); earlier(m) })
		s.restart(3, earlier)
		s.refused(lease.MemberAdd, 3, "update its program")
		s.refused(lease.MemberReplace, 2, "update its program")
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
		err := s.call(func(ctx context.Context, c *client.Client) error {
			settings, err := c.Settings(ctx)
			if version := settings["entry-version"]; version > 1 {
				s.caught("an entry that a member does not support", "the version is %d", version)
			}
			return err
		})
		if err != nil {
			t.Error(err)
		}
	})
}
