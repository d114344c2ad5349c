package faulty_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/jepsen-like/internal/faulty"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/node"
)

// Each mode violates a guarantee that an unmodified node upholds.
func TestModes(t *testing.T) {
	broken := map[string]func(*scene) bool{
		faulty.StaleReads:      readsWithoutALeader,
		faulty.ConstantEpoch:   epochStays,
		faulty.RenewsForAnyone: renewsAStrangers,
		faulty.FastClock:       clockIsFast,
		faulty.DropsEntry:      stopsItself,
		faulty.DropsUnnoticed:  differsUnnoticed,
		faulty.EarlyAck:        respondsBeforeCommit,
		faulty.ForgetsRequests: retryIsANewGrant,
		faulty.FloorBack:       floorGoesBack,
		faulty.DoubleGrant:     grantsWhatIsHeld,
		faulty.LosesEvents:     func(s *scene) bool { return watchedChanges(s) < changes },
		faulty.RepeatsEvents:   func(s *scene) bool { return watchedChanges(s) > changes },
	}
	needFollowers := []string{faulty.StaleReads, faulty.DropsEntry, faulty.DropsUnnoticed, faulty.EarlyAck}
	for _, mode := range faulty.Modes() {
		breaks := broken[mode.Name]
		if breaks == nil {
			t.Errorf("%s has no test", mode.Name)
			continue
		}
		nodes := testsize.Pick(3, 1)
		if slices.Contains(needFollowers, mode.Name) {
			nodes = 3
		}
		t.Run(mode.Name, func(t *testing.T) {
			t.Parallel()
			if !breaks(start(t, nodes, mode.Name)) {
				t.Error("the promise is kept")
			}
		})
		t.Run(mode.Name+" left out", func(t *testing.T) {
			if testing.Short() && mode.Name != faulty.DoubleGrant && mode.Name != faulty.LosesEvents {
				t.Skip("what a right node does is the same each time")
			}
			t.Parallel()
			if breaks(start(t, nodes, "")) {
				t.Error("a right node breaks the promise")
			}
		})
	}
}

func TestBreakNamesTheModes(t *testing.T) {
	deps := node.SystemDeps(hclog.NewNullLogger())
	if err := faulty.Break(&deps, "x"); err == nil {
		t.Error("it breaks in an unknown way")
	}
}

func readsWithoutALeader(s *scene) bool {
	follower := (s.leader() + 1) % 3
	s.acquire(s.client(), acquire("a", ""))
	for i := range s.Peers {
		if i != follower {
			s.Stop(i)
		}
	}
	client := s.client(follower)
	polltest.Eventually(s.t, patience, "it knows that nobody leads, unless it has no idea", func() bool {
		status, err := client.Status(s.within())
		return err == nil && status.Leader == ""
	})
	ctx, cancel := context.WithTimeout(s.t.Context(), s.symptomTimeout(time.Second))
	defer cancel()
	_, err := client.Get(ctx, lease.GetRequest{Key: "k"})
	return err == nil
}

func epochStays(s *scene) bool {
	c := s.client()
	first := s.acquire(c, acquire("a", ""))
	s.release(c, "a", first.Epoch)
	second := s.acquire(c, acquire("b", ""))
	if _, err := c.Renew(s.within(), lease.RenewRequest{Key: "k", Owner: "b", Epoch: second.Epoch, TTL: time.Hour}); err != nil {
		s.t.Error(err)
	}
	s.release(c, "b", second.Epoch)
	third := s.acquire(c, acquire("a", ""))
	page, err := c.History(s.within(), lease.HistoryRequest{Key: "k"})
	if err != nil || len(page.Entries) == 0 {
		s.t.Fatal(page, err)
	}
	last := page.Entries[len(page.Entries)-1]
	if got := s.get(c, "k", lease.Linearizable).Record.Epoch; got != third.Epoch || last.Epoch != third.Epoch {
		s.t.Errorf("it is epoch %d, %d is read, and %d is in the history", third.Epoch, got, last.Epoch)
	}
	return third.Epoch == first.Epoch
}

func renewsAStrangers(s *scene) bool {
	c := s.client()
	s.acquire(c, acquire("a", ""))
	_, err := c.Renew(s.within(), lease.RenewRequest{Key: "k", Owner: "b", Epoch: 7, TTL: 2 * time.Hour})
	return err == nil
}

func clockIsFast(s *scene) bool {
	c := s.client()
	s.acquire(c, acquire("a", ""))
	request := time.Now()
	from, answered := s.get(c, "k", lease.Linearizable).Now, time.Now()
	// The clock is read between call and return, so slow responses only delay the verdict.
	fast := false
	polltest.Eventually(s.t, patience, "the rate of the clock is known", func() bool {
		atLeast := time.Since(answered)
		passed := s.get(c, "k", lease.Linearizable).Now.Sub(from)
		fast = passed > time.Since(request)+100*time.Millisecond
		return fast || atLeast > time.Second && passed < atLeast*5/4
	})
	return fast
}

// acquireMany acquires n new keys, each in an entry of its own; fewer if a node stops.
func (s *scene) acquireMany(n int) {
	s.t.Helper()
	running, stop := context.WithCancel(s.t.Context())
	var watching sync.WaitGroup
	defer watching.Wait()
	defer stop()
	for i := range s.Peers {
		watching.Go(func() {
			select {
			case <-s.Node(i).Done():
				stop()
			case <-running.Done():
			}
		})
	}
	c := s.client()
	for i := range n {
		ctx, cancel := context.WithTimeout(running, patience)
		_, err := c.Acquire(ctx, lease.AcquireRequest{Key: fmt.Sprintf("key-%d", i), Owner: "owner", TTL: time.Hour})
		cancel()
		if running.Err() != nil {
			return
		}
		if err != nil {
			s.t.Fatal(err)
		}
	}
}

func stopsItself(s *scene) bool {
	for last := len(s.Peers) - 1; s.leader() == last; { // only a follower drops entries
		s.Stop(last)
		s.Start(last)
	}
	s.acquireMany(300)
	for deadline := time.Now().Add(s.symptomTimeout(5 * time.Second)); time.Now().Before(deadline); time.Sleep(10 * time.Millisecond) {
		for i := range s.Peers {
			n := s.Node(i)
			if n.Err() == nil {
				continue
			}
			if _, ok := errors.AsType[*node.DivergedError](n.Err()); !ok || node.ExitCode(n.Err()) != node.ExitDiverged {
				s.t.Errorf("it stops because of %v", n.Err())
			}
			return true
		}
	}
	return false
}

func differsUnnoticed(s *scene) bool {
	s.acquireMany(150)
	polltest.Eventually(s.t, patience, "all have applied what they have", func() bool {
		status, err := s.client().Status(s.within())
		if err != nil {
			s.t.Fatal(err)
		}
		applied := map[uint64]bool{}
		for _, m := range status.Members {
			applied[m.AppliedIndex] = true
		}
		return len(applied) == 1
	})
	differs := false
	var count [3]int
	for i := range count {
		page, err := s.client(i).List(s.within(), lease.ListRequest{Consistency: lease.Stale, PageSize: lease.MaxPageSize})
		if err != nil {
			s.t.Fatal(err)
		}
		count[i] = len(page.Results)
		differs = differs || count[i] != count[0]
	}
	for i := range s.Peers {
		n := s.Node(i)
		if n.Err() != nil {
			s.t.Errorf("a node has noticed: %v", n.Err())
		}
	}
	return differs
}

// respondsBeforeCommit retries, because a deposed or stalled leader does not respond either.
// One response is proof: a correct node never sends it.
func respondsBeforeCommit(s *scene) bool {
	return slices.ContainsFunc([]string{"k1", "k2", "k3", "k4", "k5"}, s.grantsWhileOthersHang)
}

func (s *scene) grantsWhileOthersHang(key string) bool {
	leader := s.leader()
	c := s.client(leader)
	s.get(c, key, lease.Linearizable) // the connection is there
	for i, disk := range s.disks {
		if i != leader {
			if err := disk.Set(faults.DiskHanging); err != nil {
				s.t.Fatal(err)
			}
			defer disk.Set(faults.DiskHealthy) //nolint:errcheck // never refused
		}
	}
	ctx, cancel := context.WithTimeout(s.t.Context(), time.Second)
	defer cancel()
	result, err := c.Acquire(ctx, lease.AcquireRequest{Key: key, Owner: "a", TTL: time.Hour})
	if err != nil {
		return false
	}
	if seen := s.get(c, key, lease.Stale).Record.Epoch; seen != 0 || result.Record.Epoch != 1 {
		s.t.Errorf("epoch %d was granted, and the leader's own state has %d", result.Record.Epoch, seen)
	}
	return true
}

func retryIsANewGrant(s *scene) bool {
	c := s.client()
	first, again := s.acquire(c, acquire("a", "id")), s.acquire(c, acquire("a", "id"))
	return again.Epoch != first.Epoch
}

func floorGoesBack(s *scene) bool {
	c := s.client()
	first := s.acquire(c, acquire("a", ""))
	forgotten, err := c.Forget(s.within(), lease.ForgetRequest{Key: "k", Owner: "a", Epoch: first.Epoch})
	if err != nil || forgotten.Record.ForgottenAtEpoch != first.Epoch {
		s.t.Fatal(forgotten, err)
	}
	s.release(c, "a", first.Epoch)
	second := s.acquire(c, acquire("b", ""))
	read := s.get(c, "k", lease.Linearizable).Record
	return second.ForgottenAtEpoch < first.Epoch && read.ForgottenAtEpoch < first.Epoch
}

func grantsWhatIsHeld(s *scene) bool {
	c := s.client()
	first := s.acquire(c, acquire("a", ""))
	for range 20 {
		result, err := c.Acquire(s.within(), acquire("b", ""))
		if err == nil {
			return result.Record.Epoch == first.Epoch+1
		}
		if _, held := errors.AsType[*lease.HeldError](err); !held {
			s.t.Fatal(err)
		}
	}
	return false
}

// changes is how many grants watchedChanges makes: more than one broken node lets pass.
const changes = 40

// watchedChanges acquires leases and returns how many events a watcher receives.
func watchedChanges(s *scene) int {
	c := s.client()
	told, synced, end := 0, false, uint64(0)
	for u, err := range c.Watch(s.within(), lease.WatchRequest{Sync: true}) {
		if err != nil {
			s.t.Error(err)
			return changes
		}
		told += len(u.Events)
		if u.Synced { // events start here
			s.acquireMany(changes)
			synced, end = true, grantIndex(s)
		}
		if synced && u.Position.Index >= end {
			return told
		}
	}
	return told
}

// grantIndex is the index of the last grant.
func grantIndex(s *scene) uint64 {
	page, err := s.client().History(s.within(), lease.HistoryRequest{Key: "key-39"})
	if err != nil || len(page.Entries) == 0 {
		s.t.Fatal(page, err)
	}
	return page.Entries[0].Index
}
