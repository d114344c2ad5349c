package main

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/jepsen-like/reporter"
)

// Each case has the chaos harness run this test binary as an [application] with one bug, under the faults that expose
// it. The harness must give the right verdict. Its output names its checks: "takeover" fails if the workload keeps
// writing after it has released or lost a lease, and "local-views" if it relies on a lease for longer than was granted.
func TestApplicationVerdicts(t *testing.T) {
	usesRealCluster(t)
	t.Parallel()
	self, err := os.Executable()
	require.NoError(t, err)
	for _, c := range []struct {
		bug, ttl, faults string
		code             int
		wantOutput       string
	}{
		{bug: "none", ttl: "3s", faults: "owner", code: exitPass, wantOutput: "  pass     takeover"},
		{
			bug:        "slow-with-private-keys",
			ttl:        "3s",
			faults:     "pause-owner",
			code:       exitPass,
			wantOutput: "  pass     takeover",
		},
		{
			bug:        "reports-only-writes",
			ttl:        "3s",
			faults:     "pause-owner",
			code:       exitPass,
			wantOutput: "  pass     fencing",
		},
		{
			bug:        "never-checks",
			ttl:        "3s",
			faults:     "partition-owner",
			code:       exitFail,
			wantOutput: "  fail     local-views",
		},
		{bug: "ignores-cancellation", ttl: "3s", faults: "pause-owner", code: exitFail, wantOutput: "kept writing"},
		{
			bug:        "releases-early",
			ttl:        "20s",
			faults:     "terminate-owner",
			code:       exitFail,
			wantOutput: "after it released",
		},
		{
			bug:        "reuses-epoch",
			ttl:        "3s",
			faults:     "partition-owner,pause-owner",
			code:       exitFail,
			wantOutput: "kept writing",
		},
	} {
		t.Run(c.bug, func(t *testing.T) {
			t.Parallel()
			app := self + " application " + c.bug + " " + c.ttl
			r := chaosWith(t, t.Context(), "--workload-command", app,
				"--faults", c.faults, "--time", "1s", "--clients", "0", "--holders", "2")
			r.expect(t, c.code, c.wantOutput)
		})
	}

	// Without a fault the bug cannot show, and the harness must not call that a pass.
	t.Run("untested", func(t *testing.T) {
		t.Parallel()
		app := self + " application never-checks 5m"
		r := chaosWith(t, t.Context(), "--workload-command", app,
			"--faults", "none", "--time", "1s", "--clients", "0")
		r.expect(t, exitError, "INCONCLUSIVE", "include pause-owner in --faults")
	})
}

// Each leader is a shell command that prints only "wrote EPOCH" and output of its own, and chooses its own key.
func TestShellLeaderVerdicts(t *testing.T) {
	usesRealCluster(t)
	t.Parallel()
	for name, c := range map[string]struct {
		command, faults string
		code            int
		wantOutput      []string
	}{
		// Each lost lease ends an instance. With only two, the harness must restart them.
		"under lock": {
			command: `leasenode lock job --ttl 3s -- sh -c '
				echo starting; while :; do echo "wrote $LEASENODE_EPOCH"; sleep 0.1; done'`,
			faults:     "owner",
			code:       exitPass,
			wantOutput: []string{"  pass     takeover", "exited by itself: exit status 4"},
		},
		// Waiting for each renewal to time out makes it far slower than its successor. To save time, only the
		// first timeout is long.
		"stops only when a renewal is rejected": {
			command: `set -- job --owner $LEASENODE_HOLDER --ttl 3s
				epoch=$(leasenode acquire "$@" --wait 5m | sed -n 's/.*: epoch \([0-9]*\).*/\1/p')
				while leasenode renew "$@" --epoch "$epoch" --timeout "${timeout:-14s}"
					case $? in 0) timeout= ;; 4) false ;; *) timeout=500ms ;; esac
				do echo "wrote $epoch"; sleep 0.1; done`,
			faults:     "partition",
			code:       exitFail,
			wantOutput: []string{"kept writing with epoch", "FAIL: the application failed its lease checks (takeover)"},
		},
		"writes without an epoch": {
			command: `echo "wrote 0"
				exec leasenode lock job --ttl 3s -- sh -c 'while :; do echo "wrote $LEASENODE_EPOCH"; sleep 0.1; done'`,
			faults:     "kill-owner",
			code:       exitError,
			wantOutput: []string{"a write must have the epoch of its lease"},
		},
		"holds two keys": {
			command: `exec leasenode lock a --ttl 3s -- leasenode lock b --ttl 3s -- sh -c '
				while :; do echo "wrote $LEASENODE_EPOCH"; sleep 0.1; done'`,
			faults:     "kill-owner",
			code:       exitError,
			wantOutput: []string{`has acquired "a" and "b"`},
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			chaosWith(t, t.Context(), "--workload-command", c.command,
				"--faults", c.faults, "--time", "1s", "--clients", "0", "--holders", "2").
				expect(t, c.code, c.wantOutput...)
		})
	}
}

// application is a workload that keeps its key for as long as it can, and may have a bug.
//
// The values of bug are:
//
//   - slow-with-private-keys: correct, but writes once a second, and also holds keys that no other instance
//     wants.
//   - reports-only-writes: never reports that it holds the lease.
//   - never-checks: always believes that its lease is valid.
//   - ignores-cancellation: knows when its lease has ended, but keeps writing.
//   - releases-early: writes after its release.
//   - reuses-epoch: always writes with the first epoch that it had.
type application struct {
	bug        string
	report     *reporter.Reporter
	resource   *reporter.FileResource
	interval   time.Duration // between writes
	firstEpoch atomic.Uint64
}

// runApplication is the main function of this test binary if its arguments are "application BUG TTL".
func runApplication(bug, ttlText string) error {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	ttl, err := time.ParseDuration(ttlText)
	if err != nil {
		return err
	}
	c, err := client.Dial(strings.Split(os.Getenv("LEASENODE_ENDPOINTS"), ","))
	if err != nil {
		return err
	}
	h, err := holder.New(c, holder.Config{Owner: os.Getenv("LEASENODE_HOLDER"), TTL: ttl})
	if err != nil {
		return err
	}
	a := &application{
		bug:      bug,
		report:   reporter.New(os.Stdout),
		resource: reporter.NewFileResource(os.Getenv("LEASENODE_RESOURCE")),
	}
	work := func(held context.Context, l *holder.Lease) error {
		if bug == "never-checks" || bug == "ignores-cancellation" {
			held = ctx // work until the process ends, instead of until the lease does
		}
		a.work(held, l)
		return nil
	}
	if bug == "slow-with-private-keys" {
		a.interval = time.Second
		var private sync.WaitGroup
		defer private.Wait()
		for i := range 3 {
			key := fmt.Sprint("private/", os.Getenv("LEASENODE_HOLDER"), "/", i)
			private.Go(func() { fmt.Fprintln(os.Stderr, h.Run(ctx, key, work)) })
		}
	}
	for ctx.Err() == nil {
		fmt.Fprintln(os.Stderr, h.Run(ctx, os.Getenv("LEASENODE_KEY"), work))
	}
	return nil
}

// work writes to the resource until ctx ends, and keeps telling the harness how long it believes its lease to last.
func (a *application) work(ctx context.Context, l *holder.Lease) {
	grant := reporter.Grant{Key: l.Key(), Epoch: l.Epoch()}
	a.firstEpoch.CompareAndSwap(0, grant.Epoch)
	var nextWrite time.Duration
	for ; ctx.Err() == nil; time.Sleep(50 * time.Millisecond) {
		before := reporter.Now()
		remaining := l.Remaining()
		if a.bug == "never-checks" {
			remaining = 100 * time.Millisecond
		}
		if remaining > 0 && a.bug != "reports-only-writes" {
			a.report.Held(grant, reporter.Span{From: reporter.Now(), Until: before + remaining})
		}
		if before >= nextWrite {
			nextWrite = before + a.interval
			a.write(grant)
		}
	}
	a.report.Released(grant, reporter.Now())
	if a.bug == "releases-early" {
		release, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		_ = l.Release(release)
		for range 3 {
			a.write(grant)
		}
	}
}

func (a *application) write(g reporter.Grant) {
	if a.bug == "reuses-epoch" {
		g.Epoch = a.firstEpoch.Load()
	}
	if w, err := a.resource.Write(reporter.Write{Key: g.Key, Token: g.Epoch}); err == nil {
		a.report.Wrote(w)
	}
}
