package shards_test

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/leasenode/leasenode/holder/shards"
	"github.com/leasenode/leasenode/internal/test/testsize"
)

func TestReplicasDivideTheKeysEvenly(t *testing.T) {
	withService(t, func(t *testing.T, s *service) {
		for _, name := range []string{"r1", "r2", "r3"} {
			s.start(name)
		}
		time.Sleep(settled)
		s.wantLoads("r1:6 r2:7 r3:7")
		if n := s.workStarts(); n != 20 {
			t.Errorf("work started %d times, want 20: replicas that start together must not rebalance", n)
		}
		idle := testsize.Pick(time.Hour, 5*time.Minute)
		time.Sleep(idle)
		s.wantLoads("r1:6 r2:7 r3:7")
		if n := s.workStarts(); n != 20 {
			t.Errorf("work started %d times after %v without changes, want 20", n, idle)
		}
	})
}

func TestReplicaJoinAndLeaveMoveFewKeys(t *testing.T) {
	withService(t, func(t *testing.T, s *service) {
		for _, name := range []string{"r1", "r2", "r3"} {
			s.start(name)
		}
		time.Sleep(settled)
		initialOwners := s.owned()
		fourth := s.start("r4")
		time.Sleep(settled)
		s.wantLoads("r1:5 r2:5 r3:5 r4:5")
		if n := s.moved(initialOwners); n > 7 {
			t.Errorf("%d of 20 keys moved, want at most 7", n)
		}
		assert.NoError(t, fourth.stop())
		time.Sleep(settled)
		s.wantLoads("r1:6 r2:7 r3:7")
		if n := s.moved(initialOwners); n != 0 {
			t.Errorf("%d keys did not return to their original owner", n)
		}
	})
}

func TestStoppedReplicaIsReplacedImmediately(t *testing.T) {
	withService(t, func(t *testing.T, s *service) {
		first := s.start("r1")
		s.start("r2")
		time.Sleep(settled)
		before := time.Now()
		assert.NoError(t, first.stop())
		if took := time.Since(before); took > time.Second {
			t.Errorf("stop took %v, want at most 1s", took)
		}
		time.Sleep(500 * time.Millisecond)
		s.wantLoads("r2:20")
	})
}

// While replicas disagree on the membership, they wait for each other's keys.
func TestReplicasThatDisagreeWait(t *testing.T) {
	withService(t, func(t *testing.T, s *service) {
		first := s.start("r1")
		time.Sleep(settled)
		first.store.setWatchPaused(true)
		second := s.start("r2")
		time.Sleep(2 * ttl)
		s.wantLoads("r1:20")
		status := second.Status()
		if len(status.Shards) != 10 || !status.IsMember {
			t.Errorf("Status() = %+v, want a member with 10 shards", status)
		}
		for _, shard := range status.Shards {
			if shard.State != shards.Waiting || shard.Held == nil || shard.Held.Record.Owner != "r1" {
				t.Errorf("shard = %+v, want waiting for r1", shard)
			}
		}
		first.store.setWatchPaused(false)
		time.Sleep(2 * settled)
		s.wantLoads("r1:10 r2:10")
	})
}

func TestDuplicateMemberWaitsForFirst(t *testing.T) {
	withService(t, func(t *testing.T, s *service) {
		first := s.start("r1")
		time.Sleep(settled)
		second := s.start("r1-again", func(c *shards.Config) { c.Member = "r1" })
		time.Sleep(settled)
		s.wantLoads("r1:20")
		status := second.Status()
		if status.IsMember || len(status.Shards) > 0 || status.MemberHeld == nil || status.MemberHeld.Record.Owner != "r1" {
			t.Errorf("Status() = %+v, want no shards and the membership held by r1", status)
		}
		assert.NoError(t, first.stop())
		time.Sleep(settled)
		s.wantLoads("r1-again:20")
	})
}

// Every key has an owner while a new list is rolled out one replica at a time.
func TestKeyListRollout(t *testing.T) {
	withService(t, func(t *testing.T, s *service) {
		moreKeys := func(c *shards.Config) { c.Keys = tenants(22) }
		first, second := s.start("r1"), s.start("r2")
		time.Sleep(settled)
		s.wantLoads("r1:10 r2:10")
		_ = first.stop()
		restarted := s.start("r1", moreKeys)
		time.Sleep(settled)
		if n := len(s.owned()); n != 22 {
			t.Errorf("%d keys have an owner: %s, want 22 keys", n, s.loads())
		}
		if got := restarted.Status(); !slices.Equal(got.Mismatched, []string{"r2"}) || !slices.Equal(got.Members, []string{"r1"}) {
			t.Errorf("Status() = %+v, want member r1 and mismatched r2", got)
		}
		_ = second.stop()
		s.start("r2", moreKeys)
		time.Sleep(settled)
		s.wantLoads("r1:11 r2:11")
	})
}
