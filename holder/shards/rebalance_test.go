package shards_test

import (
	"slices"
	"testing"
	"time"

	"github.com/leasenode/leasenode/holder/shards"
	"github.com/leasenode/leasenode/internal/test/testsize"
)

func TestReplicasDivideTheKeysEvenly(t *testing.T) {
	inService(t, func(t *testing.T, s *service) {
		for _, name := range []string{"r1", "r2", "r3"} {
			s.start(name)
		}
		time.Sleep(settled)
		s.want("r1:6 r2:7 r3:7")
		if n := s.begun(); n != 20 {
			t.Errorf("%d works have begun for 20 keys: those that start together are to be counted together", n)
		}
		calm := testsize.Pick(time.Hour, 5*time.Minute)
		time.Sleep(calm)
		s.want("r1:6 r2:7 r3:7")
		if n := s.begun(); n != 20 {
			t.Errorf("%d works have begun after %v in which nothing happened", n, calm)
		}
	})
}

func TestFewKeysMoveWhenAReplicaComesAndGoes(t *testing.T) {
	inService(t, func(t *testing.T, s *service) {
		for _, name := range []string{"r1", "r2", "r3"} {
			s.start(name)
		}
		time.Sleep(settled)
		three := s.owned()
		fourth := s.start("r4")
		time.Sleep(settled)
		s.want("r1:5 r2:5 r3:5 r4:5")
		if n := s.moved(three); n > 7 {
			t.Errorf("%d of 20 keys moved to or for the fourth", n)
		}
		if err := fourth.stop(); err != nil {
			t.Error(err)
		}
		time.Sleep(settled)
		s.want("r1:6 r2:7 r3:7")
		if n := s.moved(three); n != 0 {
			t.Errorf("%d keys are elsewhere than before the fourth came", n)
		}
	})
}

// Nobody waits for a lease to end when its owner stops.
func TestAReplicaThatStopsIsSucceededAtOnce(t *testing.T) {
	inService(t, func(t *testing.T, s *service) {
		first := s.start("r1")
		s.start("r2")
		time.Sleep(settled)
		before := time.Now()
		if err := first.stop(); err != nil {
			t.Error(err)
		}
		if took := time.Since(before); took > time.Second {
			t.Errorf("it took %v to stop", took)
		}
		time.Sleep(500 * time.Millisecond)
		s.want("r2:20")
	})
}

// Replicas that do not know of each other wait for each other's keys.
func TestReplicasThatDisagreeWait(t *testing.T) {
	inService(t, func(t *testing.T, s *service) {
		blind := s.start("r1")
		time.Sleep(settled)
		blind.store.setBlind(true)
		second := s.start("r2")
		time.Sleep(2 * ttl)
		s.want("r1:20")
		status := second.Status()
		if len(status.Shards) != 10 || !status.IsMember {
			t.Errorf("status: %+v", status)
		}
		for _, shard := range status.Shards {
			if shard.State != shards.Waiting || shard.Held == nil || shard.Held.Record.Owner != "r1" {
				t.Errorf("status of %+v", shard)
			}
		}
		blind.store.setBlind(false)
		time.Sleep(2 * settled)
		s.want("r1:10 r2:10")
	})
}

func TestASecondProcessOfANameWaitsForTheFirst(t *testing.T) {
	inService(t, func(t *testing.T, s *service) {
		first := s.start("r1")
		time.Sleep(settled)
		second := s.start("r1-again", func(c *shards.Config) { c.Member = "r1" })
		time.Sleep(settled)
		s.want("r1:20")
		status := second.Status()
		if status.IsMember || len(status.Shards) > 0 || status.MemberHeld == nil || status.MemberHeld.Record.Owner != "r1" {
			t.Errorf("status: %+v", status)
		}
		if err := first.stop(); err != nil {
			t.Error(err)
		}
		time.Sleep(settled)
		s.want("r1-again:20")
	})
}

// A new list is rolled out one replica at a time: each key has an owner all the while.
func TestAListOfKeysIsRolledOut(t *testing.T) {
	inService(t, func(t *testing.T, s *service) {
		longer := func(c *shards.Config) { c.Keys = tenants(22) }
		first, second := s.start("r1"), s.start("r2")
		time.Sleep(settled)
		s.want("r1:10 r2:10")
		_ = first.stop()
		renewed := s.start("r1", longer)
		time.Sleep(settled)
		if n := len(s.owned()); n != 22 {
			t.Errorf("%d keys have an owner: %s", n, s.loads())
		}
		if got := renewed.Status(); !slices.Equal(got.Mismatched, []string{"r2"}) || !slices.Equal(got.Members, []string{"r1"}) {
			t.Errorf("status: %+v", got)
		}
		_ = second.stop()
		s.start("r2", longer)
		time.Sleep(settled)
		s.want("r1:11 r2:11")
	})
}
