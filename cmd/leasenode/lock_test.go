package main

import (
	"bytes"
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/cmd/leasenode/internal/supervisor"
	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/internal/test/logtest"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// These tests cover "leasenode lock" without running a command. invocation.run runs a command line against a fake
// cluster, and returns its outcome: the exit code, stdout and stderr. Tests in virtual time (synctest.Test) build a
// lockCall, the state of one lock, directly. In storeWithHeldKey, another owner holds "k" for 10 s.

// TestLockRejects checks the messages and exit codes when lock runs no command.
func TestLockRejects(t *testing.T) {
	store, _ := pausedStore()
	_, err := store.Acquire(t.Context(), lease.AcquireRequest{Key: "taken", Owner: "other", TTL: defaultTTL})
	require.NoError(t, err)
	file := t.TempDir() // replaces FILE below: a path that exists, but cannot be executed
	cases := []struct {
		args string
		code int
		want string // on standard error
	}{
		{"k true", exitUsage, "KEY -- COMMAND"},
		{"job ls -l", exitUsage, `requires "--" before the command`},
		{"job --tll 1s -- ls", exitUsage, "--tll"},
		{"k --", exitUsage, "KEY -- COMMAND"},
		{"-- k true", exitUsage, "KEY -- COMMAND"},
		{"k extra -- true", exitUsage, "KEY -- COMMAND"},
		{"k --wait -1s -- true", exitUsage, "--wait must not be negative, got -1s"},
		{"k --slots 0 -- true", exitUsage, "slots"},
		{"k --at-least 25h -- true", exitUsage, "25h"},
		{"taken --at-least 1m -- true", exitHeld, `held by "other"`},
		{"k --ttl 1ms -- true", exitUsage, "ttl"},
		{"k --owner=\u00a0 -- true", exitUsage, "owner"},
		{"k -- no-such-command", supervisor.ExitNotFound, `cannot run "no-such-command"`},
		{"k -- /no/such/command", supervisor.ExitNotFound, `cannot run "/no/such/command"`},
		{"k -- FILE", supervisor.ExitNotExecutable, "cannot run"},
		{"taken --wait 0s -- true", exitHeld, `held by "other" at epoch 1`},
		{"-- -taken -- no-such-command", supervisor.ExitNotFound, `cannot run "no-such-command"`},
		{"taken --wait 600ms -- true", exitHeld, `held by "other" at epoch 1`},
	}
	for _, c := range cases {
		t.Run(c.args, func(t *testing.T) {
			args := append([]string{"lock", "-o", "json"}, strings.Split(c.args, " ")...)
			if last := len(args) - 1; args[last] == "FILE" {
				args[last] = file
			}
			got := invocation{cluster: fakeCluster{Store: store}}.run(args...)
			assert.Equal(t, c.code, got.code, "exit code")
			assert.Contains(t, got.stderr, c.want)
			if !strings.HasPrefix(got.stdout, `{"error":{"reason":"`) {
				t.Errorf("the error is not on standard output: %s", got.stdout)
			}
			if named := strings.Contains(got.stdout, `"owner":"other"`); named != (c.code == exitHeld) {
				t.Errorf("error names the holder = %v in %s, want true only for a held key", named, got.stdout)
			}
		})
	}
}

// TestLockQuietWhenHeld checks that a held key is silent with --quiet, as in cron on
// several machines. The exit code and -o json report it.
func TestLockQuietWhenHeld(t *testing.T) {
	store, _ := pausedStore()
	_, err := store.Acquire(t.Context(), lease.AcquireRequest{Key: "taken", Owner: "other", TTL: defaultTTL})
	require.NoError(t, err)
	i := invocation{cluster: fakeCluster{Store: store}}
	for _, wait := range []string{"0s", "300ms"} {
		assert.Equal(t, outcome{exitHeld, "", ""}, i.run("lock", "taken", "--quiet", "--wait", wait, "--", "true"), wait)
		got := i.run("lock", "taken", "--quiet", "--wait", wait, "-o", "json", "--", "true")
		reportsHolder := strings.HasPrefix(got.stdout, `{"error":{"reason":"LEASE_HELD",`) &&
			strings.Contains(got.stdout, `"owner":"other"`)
		if got.code != exitHeld || got.stderr != "" || !reportsHolder {
			t.Errorf("lock --quiet --wait %s = %+v, want LEASE_HELD on stdout only", wait, got)
		}
	}
	// Other errors are still reported.
	for args, want := range map[string]string{"k --quiet -- no-such-command": "cannot run", "k --quiet --ttl 1ms -- true": "ttl"} {
		got := i.run(append([]string{"lock"}, strings.Fields(args)...)...)
		if !strings.Contains(got.stderr, want) {
			t.Errorf("%s: the error is not reported: %+v", args, got)
		}
	}
}

// With --skip-if-held, a held key is a success. An outage must remain a failure, because nobody may be doing the job.
func TestLockSkipsOnlyAHeldKey(t *testing.T) {
	store, _ := pausedStore()
	_, err := store.Acquire(t.Context(), lease.AcquireRequest{Key: "taken", Owner: "other", TTL: defaultTTL})
	require.NoError(t, err)
	faulty := leasetest.NewFaulty(store)
	i := invocation{cluster: fakeCluster{Store: faulty}}
	assert.Equal(t, outcome{exitOK, "", ""}, i.run("lock", "taken", "--skip-if-held", "--", "true"), "held")
	for _, fault := range []leasetest.Fault{{Err: lease.ErrUnavailable}, {LoseResponse: true}} {
		faulty.FailAll(leasetest.Acquire, fault)
		assert.Equal(t, exitUnavailable, i.run("lock", "taken", "--skip-if-held", "--timeout", "50ms", "--", "true").code, "outage")
	}
}

func lockTTLs() []time.Duration {
	return []time.Duration{lease.MinTTL, 101 * time.Millisecond, 1999 * time.Millisecond, time.Minute, lease.MaxTTL}
}

// As the help says, the command gets SIGTERM when a fifth of the TTL remains, and SIGKILL when a tenth does.
func TestLockStopsItsCommandWithinEveryTTL(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := &app{stderr: &logtest.Buffer{}, timeout: 5 * time.Second}
		r := &lockCall{app: a, key: "free", owner: "o"}
		l, err := awaitLock(t, r, fakeCluster{Store: storeWithHeldKey(t)})
		require.NoError(t, err)
		for _, r.ttl = range lockTTLs() {
			command := r.commandFor(l)
			assert.Equal(t, r.ttl/5, command.Margin, "margin of %v", r.ttl)
			assert.Equal(t, r.ttl/10, command.Grace, "grace period of %v", r.ttl)
		}
	})
}

// lateGrants is a store whose grants have only a fifth of their TTL left.
type lateGrants struct{ lease.Store }

func (s lateGrants) Acquire(ctx context.Context, req lease.AcquireRequest) (lease.Result, error) {
	result, err := s.Store.Acquire(ctx, req)
	result.Remaining = req.TTL / 5
	return result, err
}

// The guard counts from the holder's deadline, so the holder must keep the same margin.
func TestLockUsesNoGrantWithinItsMargin(t *testing.T) {
	for _, ttl := range lockTTLs() {
		store, _ := pausedStore()
		got := invocation{cluster: fakeCluster{Store: lateGrants{store}}}.run("lock", "k", "--wait=0s", "--ttl", ttl.String(), "--", "true")
		assert.Equal(t, exitLost, got.code, "TTL %v: %s", ttl, got.stderr)
		assert.Contains(t, got.stderr, "arrived too late", "TTL %v", ttl)
	}
}

// In "lock outer -- lock inner -- lock KEY -- ...", the third lock would deadlock if KEY were outer or inner. It must
// fail instead. A lock learns of the enclosing ones from its environment.
func TestLockRejectsTheKeyOfAnEnclosingLock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakeCluster{Store: storeWithHeldKey(t)}
		var env []string
		// nest runs one more lock, in the environment that the previous one has prepared for its command.
		nest := func(key string) error {
			a := &app{env: env, stderr: &logtest.Buffer{}, timeout: 5 * time.Second}
			r := &lockCall{app: a, key: key, owner: "o", waitsForever: true}
			l, err := awaitLock(t, r, cluster)
			if err == nil {
				env = r.commandFor(l).Env
			}
			return err
		}
		assert.NoError(t, nest("outer"), "outer")
		assert.NoError(t, nest("inner"), "inner")
		for _, key := range []string{"inner", "outer"} {
			if err := nest(key); err == nil || !strings.Contains(err.Error(), "not reentrant") {
				t.Errorf("%s: got %v, want an error about reentrancy", key, err)
			}
		}
	})
}

// The first acquire is granted, but its response does not arrive. The next attempt finds the key held by that
// grant, which lock must not report as HELD.
func TestLockDoesNotSkipForItsOwnGrant(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := storeWithHeldKey(t)
		store.FailNext(leasetest.Acquire, leasetest.Fault{DelayAfter: time.Hour})
		a := &app{stderr: &logtest.Buffer{}, timeout: 5 * time.Second}
		_, err := awaitLock(t, &lockCall{app: a, key: "free", owner: "o", wait: time.Second}, fakeCluster{Store: store})
		if err != nil { // otherwise the holder has released the first grant in time
			assert.Equal(t, lease.CodeOutcomeUnknown, lease.CodeOf(err), "error code")
		}
	})
}

// awaitLock has r acquire its key at c. It runs no command, so it works in a bubble.
func awaitLock(t *testing.T, r *lockCall, c clusterClient) (*holder.Lease, error) {
	t.Helper()
	waiter := r.app.newWaitingClient(c, r.key, r.print)
	h, err := holder.New(waiter, holder.Config{Owner: "o", TTL: time.Minute, Clock: lease.NewSystemClock()})
	require.NoError(t, err)
	defer h.Close()
	return r.acquireUntilSignal(t.Context(), h, waiter)
}

func TestLockSaysWhomItWaitsFor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var stderr logtest.Buffer
		a := &app{stderr: &stderr, timeout: 5 * time.Second}
		_, err := awaitLock(t, &lockCall{app: a, key: "k", wait: time.Second}, fakeCluster{Store: storeWithHeldKey(t)})
		assert.Equal(t, exitHeld, exitCode(err), "exit code")
		assert.Contains(t, stderr.String(), `waiting for "k", held by "first" at epoch 1, for another 10s unless renewed`)
	})
}

// When lock gives up, its message names the flag that timed out, and no request ID.
func TestLockReportsWhyItGaveUp(t *testing.T) {
	const notRun = "; the command was not run, but the key may remain held for up to --ttl"
	for name, c := range map[string]struct {
		first, later leasetest.Fault // for the first acquire, and for all later ones
		wait         time.Duration
		code         int
		message      string
	}{
		"held": {wait: 3 * time.Second, code: exitHeld, message: "--wait 3s expired"},
		"unavailable": {
			first:   leasetest.Fault{Err: lease.ErrUnavailable},
			later:   leasetest.Fault{Err: lease.ErrUnavailable},
			wait:    0,
			code:    exitUnavailable,
			message: "timed out after 5s",
		},
		"unknown": {
			first:   leasetest.Fault{LoseResponse: true},
			later:   leasetest.Fault{LoseResponse: true},
			wait:    6 * time.Second,
			code:    exitUnavailable,
			message: notRun,
		},
		"unknown, then unavailable": {
			first:   leasetest.Fault{LoseResponse: true},
			later:   leasetest.Fault{Err: lease.ErrUnavailable},
			wait:    time.Second,
			code:    exitUnavailable,
			message: notRun,
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				store := storeWithHeldKey(t)
				store.FailNext(leasetest.Acquire, c.first)
				store.FailAll(leasetest.Acquire, c.later)
				a := &app{stderr: &logtest.Buffer{}, timeout: 5 * time.Second}
				_, err := awaitLock(t, &lockCall{app: a, key: "k", wait: c.wait}, fakeCluster{Store: store})
				assert.Equal(t, c.code, exitCode(err), "exit code")
				if message := a.message(err); !strings.Contains(message, c.message) || strings.Contains(strings.ToLower(message), "request id") {
					t.Errorf("message = %q, want %q and no request ID", message, c.message)
				}
			})
		})
	}
}

func TestLockWithoutCluster(t *testing.T) {
	got := launch(t, "lock", "k", "--endpoints", "127.0.0.1:1", "--timeout", "200ms", "--wait", "1s", "--", "true").finish(t)
	assert.Equal(t, exitUnavailable, got.code, "exit code")

	// On a busy machine, --wait can expire before the warning is printed, so this lock waits much longer.
	waiting := launch(t, "lock", "k", "--endpoints", "127.0.0.1:1", "--timeout", "200ms", "--wait", "1h", "--", "true")
	polltest.Eventually(t, waitTimeout, "lock warns of the outage", func() bool {
		return strings.Contains(waiting.stderr.String(), "the cluster has not responded for 200ms")
	})
}

// Leases do not expire while the cluster is down, so the message after a failed release says "of cluster uptime".
func TestLockReportsFailedRelease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := leasetest.NewFaulty(leasetest.NewMemory(lease.NewSystemClock()))
		h, err := holder.New(store, holder.Config{Owner: "o", TTL: time.Second, Clock: lease.NewSystemClock()})
		require.NoError(t, err)
		defer h.Close()
		l, err := h.Acquire(t.Context(), "cut/1")
		require.NoError(t, err)
		store.Partition()
		var stderr bytes.Buffer
		r := &lockCall{app: &app{stderr: &stderr, timeout: 100 * time.Millisecond}, key: "cut/1", ttl: time.Second}
		r.release(t.Context(), l)
		for _, part := range []string{`cannot release "cut/1": `, "the lease expires within 1s of cluster uptime\n"} {
			assert.Contains(t, stderr.String(), part)
		}
	})
}
