package main

import (
	"context"
	"encoding/json"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasenode/leasenode/internal/test/bubble"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// storeInBubble returns a store on the time of the synctest bubble, with a key that "first"
// holds for 10 s.
func storeInBubble(t *testing.T) *leasetest.Faulty {
	t.Helper()
	store := leasetest.NewMemory(lease.NewSystemClock())
	req := lease.AcquireRequest{Key: "k", Owner: "first", TTL: 10 * time.Second}
	if _, err := store.Acquire(t.Context(), req); err != nil {
		t.Fatal(err)
	}
	return leasetest.NewFaulty(store)
}

func TestWaitUntilFree(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		store := storeInBubble(t)
		start := time.Now()
		got := invocation{cluster: fakeCluster{Store: store}}.run("acquire", "k", "--owner", "second", "--wait", "30s")
		check(t, "code", got.code, exitOK)
		check(t, "stderr", got.stderr, `waiting: "k" is held by "first" at epoch 1, for another 10s unless renewed; queue position 1`+"\n")
		if took := time.Since(start); took < 10*time.Second || took > 10*time.Second+10*time.Millisecond {
			t.Errorf("granted after %v: the lease ended after 10s", took)
		}
		check(t, "tries", store.Calls(leasetest.Acquire), 1)
	})
}

func TestWaitEnds(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		start := time.Now()
		got := invocation{cluster: fakeCluster{Store: storeInBubble(t)}}.run("acquire", "k", "--owner", "second", "--wait", "3s")
		check(t, "code", got.code, exitHeld)
		check(t, "waited", time.Since(start), 3*time.Second)
	})
}

func TestNoWait(t *testing.T) {
	store := storeInBubble(t)
	got := invocation{cluster: fakeCluster{Store: store}}.run("acquire", "k", "--owner", "second")
	check(t, "code", got.code, exitHeld)
	check(t, "tries", store.Calls(leasetest.Acquire), 1)
}

// TestWaitThroughOutage checks that a wait continues while the cluster has no leader,
// and that a retry after a lost answer is the same attempt.
func TestWaitThroughOutage(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		store := storeInBubble(t)
		store.FailNext(leasetest.Acquire, leasetest.Fault{Err: lease.ErrUnavailable})
		store.FailNext(leasetest.Acquire, leasetest.Fault{LoseResponse: true})
		got := invocation{cluster: fakeCluster{Store: store}}.run("acquire", "k", "--owner", "second", "--wait", "30s", "--ttl", "1m", "-o", "json")
		check(t, "code", got.code, exitOK)
		var r recordJSON
		if err := json.Unmarshal([]byte(got.stdout), &r); err != nil {
			t.Fatal(err)
		}
		check(t, "epoch", r.Epoch, uint64(2))
	})
}

// TestWaitBeyondLostGrant checks that a grant whose answer was lost, and whose lease has
// ended, does not end the wait.
func TestWaitBeyondLostGrant(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		store := leasetest.NewFaulty(leasetest.NewMemory(lease.NewSystemClock()))
		store.FailNext(leasetest.Acquire, leasetest.Fault{LoseResponse: true})
		i := invocation{cluster: fakeCluster{Store: store}}
		args := []string{"acquire", "k", "--owner", "o", "--ttl", "100ms", "--wait", "30s"}
		got := i.run(args...)
		check(t, "code", got.code, exitOK)
		if !strings.HasPrefix(got.stdout, "acquired k: epoch 2") {
			t.Error(got.stdout)
		}
		time.Sleep(time.Second)
		store.FailNext(leasetest.Acquire, leasetest.Fault{LoseResponse: true})
		check(t, "code for an id of one's own", i.run(append(args, "--request-id", "mine")...).code, exitLost)
	})
}

func TestUnknownNamesRequestID(t *testing.T) {
	store, _ := pausedStore()
	faulty := leasetest.NewFaulty(store)
	faulty.FailNext(leasetest.Acquire, leasetest.Fault{LoseResponse: true})
	i := invocation{cluster: fakeCluster{Store: faulty}}
	got := i.run("acquire", "k", "--owner", "o", "-o", "json")
	check(t, "code", got.code, exitUnavailable)
	var failure errorJSON
	if err := json.Unmarshal([]byte(got.stdout), &failure); err != nil {
		t.Fatal(err)
	}
	id := failure.Error.RequestID
	if id == "" || !strings.Contains(got.stderr, "--request-id "+id) {
		t.Fatalf("%+v", got)
	}
	again := i.run("acquire", "k", "--owner", "o", "--request-id", id)
	if again.code != exitOK || !strings.HasPrefix(again.stdout, "acquired k: epoch 1,") || strings.Contains(again.stdout+again.stderr, id) {
		t.Errorf("%+v", again)
	}
}

// TestUnknownOutlastsAnOutage checks that a command whose acquire may have been granted does not
// say "not done" because its later attempts were not.
func TestUnknownOutlastsAnOutage(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		store := storeInBubble(t)
		store.FailNext(leasetest.Acquire, leasetest.Fault{LoseResponse: true})
		store.FailAll(leasetest.Acquire, leasetest.Fault{Err: lease.ErrUnavailable})
		got := invocation{cluster: fakeCluster{Store: store}}.run("acquire", "free", "--owner", "o", "--wait", "3s")
		if got.code != exitUnavailable || strings.Contains(got.stderr, "not applied") || !strings.Contains(got.stderr, "--request-id ") {
			t.Errorf("%+v", got)
		}
	})
}

// TestUnknownOutlastsARejection holds the same for a rejection that ends the wait, and that it is shown.
func TestUnknownOutlastsARejection(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		store := storeInBubble(t)
		store.FailNext(leasetest.Acquire, leasetest.Fault{LoseResponse: true})
		store.FailAll(leasetest.Acquire, leasetest.Fault{Err: &lease.ExhaustedError{Resource: "calls", Limit: 1}})
		got := invocation{cluster: fakeCluster{Store: store}}.run("acquire", "free", "--owner", "o", "--wait", "3s")
		if got.code != exitUnavailable || !strings.Contains(got.stderr, "too many calls") || !strings.Contains(got.stderr, "--request-id ") {
			t.Errorf("%+v", got)
		}
		check(t, "attempts", store.Calls(leasetest.Acquire), 2)
	})
}

// TestInterrupt holds what an interrupt reports: an unknown outcome during a request,
// and the holder between two attempts.
func TestInterrupt(t *testing.T) {
	cases := []struct {
		name  string
		fault leasetest.Fault
		args  []string
		code  int
		said  string
	}{
		{"no answer", leasetest.Fault{DelayAfter: time.Hour}, []string{"release", "k", "--owner", "first", "--epoch", "1", "--owner-has-stopped"}, exitUnavailable, "outcome unknown"},
		{"bare cancellation", leasetest.Fault{Err: context.Canceled}, []string{"release", "k", "--owner", "first", "--epoch", "1", "--owner-has-stopped"}, exitUnavailable, "outcome unknown"},
		{"waiting", leasetest.Fault{}, []string{"acquire", "k", "--owner", "second", "--wait", "1m"}, exitHeld, `held by "first"`},
		{"waiting, not heard", leasetest.Fault{LoseResponse: true}, []string{"acquire", "k", "--owner", "second", "--wait", "1m"}, exitUnavailable, `Ctrl-C while waiting for "k"; the lease may have been granted; retry with --request-id `},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				store := storeInBubble(t)
				store.FailAll(leasetest.Release, c.fault)
				store.FailAll(leasetest.Acquire, c.fault)
				ctx, cancel := context.WithTimeoutCause(t.Context(), 3*time.Second, errors.New("Ctrl-C"))
				defer cancel()
				start := time.Now()
				got := invocation{cluster: fakeCluster{Store: store}, ctx: ctx}.run(c.args...)
				check(t, "code", got.code, c.code)
				if !strings.Contains(got.stderr, c.said) {
					t.Errorf("no %q in %q", c.said, got.stderr)
				}
				if took := time.Since(start); took > 3*time.Second {
					t.Errorf("ended %v after the interrupt", took-3*time.Second)
				}
			})
		})
	}
}

func TestTimeoutIsUnknown(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		store := storeInBubble(t)
		store.FailAll(leasetest.Renew, leasetest.Fault{DelayAfter: time.Hour})
		start := time.Now()
		got := invocation{cluster: fakeCluster{Store: store}}.run("renew", "k", "--owner", "first", "--epoch", "1", "--timeout", "2s")
		check(t, "code", got.code, exitUnavailable)
		check(t, "took", time.Since(start), 2*time.Second)
	})
}

// TestReleaseTo checks that a key goes to the named waiter, and to no other.
func TestReleaseTo(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		i := invocation{cluster: fakeCluster{Store: storeInBubble(t)}}
		release := []string{"release", "k", "--owner", "first", "--epoch", "1", "--owner-has-stopped", "--to", "third"}
		check(t, "while nobody waits", i.run(release...), outcome{
			exitFailed, "",
			`leasenode: "k" was not released: "third" is not waiting for it; retry when it is, or release without naming an owner` + "\n",
		})
		check(t, "its reason", strings.HasPrefix(i.run(append(release, "-o", "json")...).stdout, `{"error":{"reason":"NOT_WAITING",`), true)
		for _, bad := range []string{" ", strings.Repeat("o", 257)} {
			got := i.run("release", "k", "--owner", "first", "--epoch", "1", "--owner-has-stopped", "--to", bad)
			if got.code != exitUsage || !strings.Contains(got.stderr, "to ") || !strings.Contains(got.stderr, "256 bytes") {
				t.Errorf("to %q: %+v", bad, got)
			}
		}
		waiting := map[string]chan outcome{}
		for _, owner := range []string{"second", "third"} {
			waiting[owner] = make(chan outcome, 1)
			go func() {
				waiting[owner] <- i.run("acquire", "k", "--owner", owner, "--wait", "5s", "--ttl", "1m")
			}()
			synctest.Wait()
		}
		got := i.run(release...)
		check(t, "code", got.code, exitOK)
		check(t, "stdout", got.stdout, "handed over k to third: released epoch 1\n")
		third := <-waiting["third"]
		check(t, "code of the third", third.code, exitOK)
		if !strings.Contains(third.stderr, "queue position 2") {
			t.Errorf("the third was told %q", third.stderr)
		}
		second := <-waiting["second"]
		check(t, "code of the second", second.code, exitHeld)
		if !strings.Contains(second.stderr, `held by "third" at epoch 2`) {
			t.Errorf("the second was told %q", second.stderr)
		}
	})
}
