package main

import (
	"context"
	"encoding/json"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/randomtest"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// storeWithHeldKey returns a store in which "first" holds "k" for 10 s, which pass in virtual time inside synctest.Test.
// FailNext queues a fault for one call, and FailAll sets one for the calls after those. LoseResponse and DelayAfter
// both apply the call first, and then lose or delay its response.
func storeWithHeldKey(t *testing.T) *leasetest.Faulty {
	t.Helper()
	store := leasetest.NewMemory(lease.NewSystemClock())
	req := lease.AcquireRequest{Key: "k", Owner: "first", TTL: 10 * time.Second}
	_, err := store.Acquire(t.Context(), req)
	require.NoError(t, err)
	return leasetest.NewFaulty(store)
}

func TestAcquireWaitsUntilKeyIsFree(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := storeWithHeldKey(t)
		start := time.Now()
		got := invocation{cluster: fakeCluster{Store: store}}.run("acquire", "k", "--owner", "second", "--wait", "30s")
		assert.Equal(t, exitOK, got.code, "exit code")
		assert.Equal(t, `waiting: "k" is held by "first" at epoch 1, for another 10s unless renewed; queue position 1`+"\n", got.stderr, "stderr")
		if took := time.Since(start); took < 10*time.Second || took > 10*time.Second+10*time.Millisecond {
			t.Errorf("granted after %v, want 10s", took)
		}
		assert.Equal(t, 1, store.Calls(leasetest.Acquire), "attempts")
	})
}

func TestAcquireWaitTimesOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		got := invocation{cluster: fakeCluster{Store: storeWithHeldKey(t)}}.run("acquire", "k", "--owner", "second", "--wait", "3s")
		assert.Equal(t, exitHeld, got.code, "exit code")
		assert.Equal(t, 3*time.Second, time.Since(start), "waited")
	})
}

func TestAcquireDoesNotWaitByDefault(t *testing.T) {
	store := storeWithHeldKey(t)
	got := invocation{cluster: fakeCluster{Store: store}}.run("acquire", "k", "--owner", "second")
	assert.Equal(t, exitHeld, got.code, "exit code")
	assert.Equal(t, 1, store.Calls(leasetest.Acquire), "attempts")
}

// A wait continues while there is no leader, and a retry after a lost response reuses the request
// ID.
func TestAcquireWaitsThroughOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := storeWithHeldKey(t)
		store.FailNext(leasetest.Acquire, leasetest.Fault{Err: lease.ErrUnavailable})
		store.FailNext(leasetest.Acquire, leasetest.Fault{LoseResponse: true})
		got := invocation{cluster: fakeCluster{Store: store}}.run("acquire", "k", "--owner", "second", "--wait", "30s", "--ttl", "1m", "-o", "json")
		assert.Equal(t, exitOK, got.code, "exit code")
		var r recordJSON
		require.NoError(t, json.Unmarshal([]byte(got.stdout), &r))
		assert.Equal(t, uint64(2), r.Epoch, "epoch")
	})
}

// A grant of 100 ms loses its response, and has expired by the retry. The command then starts over with a new request
// ID, and gets epoch 2. It cannot replace an ID that the user chose, so in that case it reports the loss.
func TestAcquireWaitsAfterLostGrantExpires(t *testing.T) {
	checkIDs := randomtest.Predict(t)
	synctest.Test(t, func(t *testing.T) {
		store := leasetest.NewFaulty(leasetest.NewMemory(lease.NewSystemClock()))
		store.FailNext(leasetest.Acquire, leasetest.Fault{LoseResponse: true})
		recorder := &randomtest.Recorder{Store: store}
		i := invocation{cluster: fakeCluster{Store: recorder}}
		args := []string{"acquire", "k", "--owner", "o", "--ttl", "100ms", "--wait", "30s"}
		got := i.run(args...)
		assert.Equal(t, exitOK, got.code, "exit code")
		if !strings.HasPrefix(got.stdout, "acquired k: epoch 2") {
			t.Errorf("acquire printed %q, want epoch 2", got.stdout)
		}
		checkIDs(2, recorder.IDs)
		time.Sleep(time.Second)
		store.FailNext(leasetest.Acquire, leasetest.Fault{LoseResponse: true})
		assert.Equal(t, exitLost, i.run(append(args, "--request-id", "mine")...).code, "exit code with an explicit request ID")
	})
}

func TestUnknownOutcomeReportsRequestID(t *testing.T) {
	store, _ := pausedStore()
	faulty := leasetest.NewFaulty(store)
	faulty.FailNext(leasetest.Acquire, leasetest.Fault{LoseResponse: true})
	i := invocation{cluster: fakeCluster{Store: faulty}}
	got := i.run("acquire", "k", "--owner", "o", "-o", "json")
	assert.Equal(t, exitUnavailable, got.code, "exit code")
	var failure errorJSON
	require.NoError(t, json.Unmarshal([]byte(got.stdout), &failure))
	id := failure.Error.RequestID
	if id == "" || !strings.Contains(got.stderr, "--request-id "+id) {
		t.Fatalf("acquire = %+v, want the request ID on stdout and stderr", got)
	}
	again := i.run("acquire", "k", "--owner", "o", "--request-id", id)
	if again.code != exitOK || !strings.HasPrefix(again.stdout, "acquired k: epoch 1,") || strings.Contains(again.stdout+again.stderr, id) {
		t.Errorf("retried acquire = %+v, want epoch 1 without the request ID", again)
	}
}

// An acquire that may have been granted is not reported as "not applied" when later attempts fail.
func TestUnknownOutcomeSurvivesOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := storeWithHeldKey(t)
		store.FailNext(leasetest.Acquire, leasetest.Fault{LoseResponse: true})
		store.FailAll(leasetest.Acquire, leasetest.Fault{Err: lease.ErrUnavailable})
		got := invocation{cluster: fakeCluster{Store: store}}.run("acquire", "free", "--owner", "o", "--wait", "3s")
		assert.Equal(t, exitUnavailable, got.code, "exit code")
		assert.NotContains(t, got.stderr, "not applied")
		assert.Contains(t, got.stderr, "--request-id ")
	})
}

func TestUnknownOutcomeSurvivesRejection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := storeWithHeldKey(t)
		store.FailNext(leasetest.Acquire, leasetest.Fault{LoseResponse: true})
		store.FailAll(leasetest.Acquire, leasetest.Fault{Err: &lease.ExhaustedError{Resource: "calls", Limit: 1}})
		got := invocation{cluster: fakeCluster{Store: store}}.run("acquire", "free", "--owner", "o", "--wait", "3s")
		assert.Equal(t, exitUnavailable, got.code, "exit code")
		assert.Contains(t, got.stderr, "too many calls")
		assert.Contains(t, got.stderr, "--request-id ")
		assert.Equal(t, 2, store.Calls(leasetest.Acquire), "attempts")
	})
}

// Each command is interrupted after 3 s. If its request may have been applied, it must report an unknown outcome. A
// wait that is known to have got nothing reports the key's owner.
func TestInterrupt(t *testing.T) {
	cases := []struct {
		name    string
		fault   leasetest.Fault
		args    []string
		code    int
		message string
	}{
		{
			name:    "no response",
			fault:   leasetest.Fault{DelayAfter: time.Hour},
			args:    []string{"release", "k", "--owner", "first", "--epoch", "1", "--owner-has-stopped"},
			code:    exitUnavailable,
			message: "outcome unknown",
		},
		{
			name:    "bare cancellation",
			fault:   leasetest.Fault{Err: context.Canceled},
			args:    []string{"release", "k", "--owner", "first", "--epoch", "1", "--owner-has-stopped"},
			code:    exitUnavailable,
			message: "outcome unknown",
		},
		{
			name:    "waiting",
			fault:   leasetest.Fault{},
			args:    []string{"acquire", "k", "--owner", "second", "--wait", "1m"},
			code:    exitHeld,
			message: `held by "first"`,
		},
		{
			name:    "waiting, response lost",
			fault:   leasetest.Fault{LoseResponse: true},
			args:    []string{"acquire", "k", "--owner", "second", "--wait", "1m"},
			code:    exitUnavailable,
			message: `Ctrl-C while waiting for "k"; the lease may have been granted; retry with --request-id `,
		},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				store := storeWithHeldKey(t)
				store.FailAll(leasetest.Release, c.fault)
				store.FailAll(leasetest.Acquire, c.fault)
				ctx, cancel := context.WithTimeoutCause(t.Context(), 3*time.Second, errors.New("Ctrl-C"))
				defer cancel()
				start := time.Now()
				got := invocation{cluster: fakeCluster{Store: store}, ctx: ctx}.run(c.args...)
				assert.Equal(t, c.code, got.code, "exit code")
				assert.Contains(t, got.stderr, c.message)
				if took := time.Since(start); took > 3*time.Second {
					t.Errorf("ended %v after the interrupt", took-3*time.Second)
				}
			})
		})
	}
}

func TestTimeoutReportsUnknownOutcome(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := storeWithHeldKey(t)
		store.FailAll(leasetest.Renew, leasetest.Fault{DelayAfter: time.Hour})
		start := time.Now()
		got := invocation{cluster: fakeCluster{Store: store}}.run("renew", "k", "--owner", "first", "--epoch", "1", "--timeout", "2s")
		assert.Equal(t, exitUnavailable, got.code, "exit code")
		assert.Equal(t, 2*time.Second, time.Since(start), "took")
	})
}

// TestReleaseTo checks that a key goes to the named waiter, and to no other.
func TestReleaseTo(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		i := invocation{cluster: fakeCluster{Store: storeWithHeldKey(t)}}
		release := []string{"release", "k", "--owner", "first", "--epoch", "1", "--owner-has-stopped", "--to", "third"}
		assert.Equal(t, outcome{
			exitFailed, "",
			`leasenode: "k" was not released: "third" is not waiting for it; retry when it is, or release without naming an owner` + "\n",
		}, i.run(release...), "without waiters")
		assert.True(t, strings.HasPrefix(i.run(append(release, "-o", "json")...).stdout, `{"error":{"reason":"NOT_WAITING",`), "reason")
		for _, bad := range []string{" ", strings.Repeat("o", 257)} {
			got := i.run("release", "k", "--owner", "first", "--epoch", "1", "--owner-has-stopped", "--to", bad, "--literal")
			if got.code != exitUsage || !strings.Contains(got.stderr, "to ") || !strings.Contains(got.stderr, "256 bytes") {
				t.Errorf("release --to %q = %+v, want a usage error with the limit", bad, got)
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
		assert.Equal(t, exitOK, got.code, "exit code")
		assert.Equal(t, "handed over k to third: released epoch 1\n", got.stdout, "stdout")
		third := <-waiting["third"]
		assert.Equal(t, exitOK, third.code, "exit code of the third waiter")
		if !strings.Contains(third.stderr, "queue position 2") {
			t.Errorf("third waiter: stderr = %q, want queue position 2", third.stderr)
		}
		second := <-waiting["second"]
		assert.Equal(t, exitHeld, second.code, "exit code of the second waiter")
		if !strings.Contains(second.stderr, `held by "third" at epoch 2`) {
			t.Errorf("second waiter: stderr = %q, want the new owner", second.stderr)
		}
	})
}
