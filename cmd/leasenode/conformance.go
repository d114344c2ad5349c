package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasenode/leasenode/cmd/leasenode/internal/devcluster"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// checkTimeout limits each check. It exceeds the longest wait in any of them.
const checkTimeout = 2 * time.Minute

func (a *app) conformanceCommand() *cobra.Command {
	var prefix, dir string
	cmd := &cobra.Command{
		Use:   "conformance",
		Short: "Run the conformance suite against a cluster",
		Long: `Run the lease/leasetest suite against a cluster. It checks mutual exclusion, epochs,
retries, waiting, history, limits and watches.

The suite creates keys under --prefix and retires them afterward, so new keys no longer
start at epoch 1. Do not retire keys or start a second run while it is running.

About half of the checks must control time, and run only partially on a real clock. To run
them in full, start "leasenode dev --test-clock" and pass its --data-dir. They advance the
clock by hours, which expires every lease in that cluster.

Exit codes: 0 passed, 1 a check failed, 5 the cluster is unavailable.`,
		Example: `  leasenode conformance
  leasenode conformance --endpoints 10.0.0.1:7201 -o json | jq '.checks[] | select(.result == "failed")'`,
		Args: noArguments,
	}
	cmd.Flags().StringVar(&prefix, "prefix", "conformance/", "prefix for test keys, 1 to 64 bytes")
	cmd.Flags().StringVar(&dir, "data-dir", "leasenode-data", "data directory of a dev cluster with a test clock")
	cmd.RunE = a.action(func(ctx context.Context, _ []string) error {
		if len(prefix) > maxConformancePrefix {
			return usagef("--prefix is %d bytes long: must be 1 to %d", len(prefix), maxConformancePrefix)
		}
		return a.withCluster(func(c clusterClient) error { return a.conformance(ctx, c, prefix, dir) })
	})
	return cmd
}

const maxConformancePrefix = 64

type conformanceJSON struct {
	Passed  int `json:"passed"`
	Partial int `json:"partial"`
	Failed  int `json:"failed"`
	// TestClock reports whether the checks could advance the clock.
	TestClock bool `json:"test_clock"`
	// Prefix is the key prefix of this run. RemainingKeys counts keys that could not be removed.
	Prefix        string            `json:"prefix"`
	RemainingKeys int               `json:"remaining_keys"`
	Checks        []checkResultJSON `json:"checks"`
}

// checkResultJSON is the result of one check: passed, partial or failed.
type checkResultJSON struct {
	Name    string `json:"name"`
	Result  string `json:"result"`
	Message string `json:"message"`
}

// conformance runs all checks. It cleans up even if ctx is canceled.
func (a *app) conformance(ctx context.Context, c clusterClient, prefix, dir string) error {
	subject, err := a.subject(ctx, c, dir)
	if err != nil {
		return err
	}
	run := conformanceJSON{TestClock: subject.Advance != nil, Prefix: prefix + rand.Text()[:8] + "/", Checks: []checkResultJSON{}}
	subject.Prefix = run.Prefix
	a.notice("running checks (up to a minute) ...")
	if subject.BaseEpoch, err = a.baseEpoch(ctx, c, run.Prefix+"first"); err == nil {
		err = a.runChecks(ctx, subject, &run)
	}
	var leftErr error
	if run.RemainingKeys, leftErr = a.removeKeys(context.WithoutCancel(ctx), c, run.Prefix); leftErr != nil {
		err = fmt.Errorf("%w; test keys may remain: remove them with %s", cmp.Or(err, leftErr), a.removal(run))
	}
	if err != nil {
		return err
	}
	if err := a.show(run, func(w io.Writer) { a.printConformance(w, run) }); err != nil {
		return err
	}
	if run.Failed > 0 {
		return &exitError{code: exitFailed}
	}
	return nil
}

// subject adapts the cluster, and its test clock if it has one, for leasetest.
func (a *app) subject(ctx context.Context, c clusterClient, dir string) (leasetest.Subject, error) {
	subject := leasetest.Subject{Store: c, Watcher: c, Retries: true}
	callCtx, cancel := a.withTimeout(ctx, 0)
	defer cancel()
	result, err := c.Get(callCtx, lease.GetRequest{Key: "clock"})
	if err != nil {
		return subject, &readError{err}
	}
	status, err := c.Status(callCtx)
	if err != nil {
		return subject, &readError{err}
	}
	if settings, err := c.Settings(callCtx); err == nil { // otherwise assume the defaults
		subject.Retention = leasetest.Retention{Grants: int(settings["history-grants"]), Renewals: int(settings["history-renewals"])}
	}
	if !status.TestClock {
		return subject, nil
	}
	now, err := devcluster.Advance(ctx, dir, 0, a.timeoutOr(devcluster.AdvanceTimeout))
	if err != nil {
		return subject, fmt.Errorf("cannot control the cluster's test clock: %w", err)
	}
	if now != result.Now {
		return subject, usagef("--data-dir %s belongs to another cluster than --endpoints", dir)
	}
	subject.Advance = func(ctx context.Context, d time.Duration) error {
		_, err := devcluster.Advance(ctx, dir, d, a.timeoutOr(devcluster.AdvanceTimeout))
		if unsure, ok := errors.AsType[*devcluster.AdvanceError](err); ok {
			_, err = devcluster.AdvanceTo(ctx, dir, unsure.To, a.timeoutOr(devcluster.AdvanceTimeout))
		}
		return err
	}
	return subject, nil
}

// baseEpoch acquires a new key to find the epoch that new keys start above.
func (a *app) baseEpoch(ctx context.Context, c clusterClient, key string) (uint64, error) {
	ctx, cancel := a.withTimeout(ctx, 0)
	defer cancel()
	result, err := c.Acquire(ctx, lease.AcquireRequest{Key: key, Owner: "conformance", TTL: time.Second})
	if err != nil {
		return 0, asUnknownOutcome(err)
	}
	return result.Record.Epoch - 1, nil
}

// probeInterval is the time between availability probes.
const probeInterval = time.Second

// whileAvailable returns a context that is canceled when the cluster has not responded for
// --timeout. The caller must call the returned function.
func (a *app) whileAvailable(ctx context.Context, store lease.Store, key string) (context.Context, func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	var probing sync.WaitGroup
	probing.Go(func() {
		for ctx.Err() == nil {
			callCtx, done := a.withTimeout(ctx, 0)
			if _, err := store.Get(callCtx, lease.GetRequest{Key: key}); err != nil {
				cancel(&readError{err})
			}
			done()
			select {
			case <-ctx.Done():
			case <-time.After(probeInterval):
			}
		}
	})
	return ctx, func() { cancel(nil); probing.Wait() }
}

// runChecks adds all check results to run. It fails if ctx is done or the cluster stops responding.
func (a *app) runChecks(ctx context.Context, subject leasetest.Subject, run *conformanceJSON) error {
	ctx, done := a.whileAvailable(ctx, subject.Store, run.Prefix+"first")
	defer done()
	for _, check := range slices.Concat(leasetest.Checks(), leasetest.WatchChecks()) {
		callCtx, cancel := context.WithTimeoutCause(ctx, checkTimeout, &timeoutError{checkTimeout})
		err := check.Run(callCtx, subject)
		cancel()
		result := checkResultJSON{Name: check.Name, Result: "passed"}
		switch {
		case ctx.Err() != nil:
			return fmt.Errorf("stopped after %d checks: %w", len(run.Checks), context.Cause(ctx))
		case err == nil:
			run.Passed++
		case errors.Is(err, leasetest.ErrNeedsClock):
			run.Partial++
			result.Result = "partial"
		default:
			run.Failed++
			result.Result, result.Message = "failed", err.Error()
		}
		run.Checks = append(run.Checks, result)
	}
	return nil
}

// removeKeys releases and retires all keys with prefix, and returns how many are left.
func (a *app) removeKeys(ctx context.Context, c clusterClient, prefix string) (left int, err error) {
	if err := a.releaseHeld(ctx, c, prefix); err != nil {
		return 0, err
	}
	result := retireJSON{}
	err = a.forEachPage(ctx, c, prefix, func(keys []string) error {
		return a.retireBatch(ctx, c, lease.RetireRequest{Keys: keys, Mode: lease.RetireWithFloor, By: a.actor("")}, &result)
	})
	return len(result.Rejected), err
}

// releaseHeld releases all leases under prefix. This is safe because the checks that own them have
// finished.
func (a *app) releaseHeld(ctx context.Context, c clusterClient, prefix string) error {
	req := lease.ListRequest{Prefix: prefix, PageSize: lease.MaxBatchRelease, Selection: lease.HeldOnly}
	for {
		callCtx, cancel := a.withTimeout(ctx, 0)
		defer cancel()
		page, err := c.List(callCtx, req)
		if err != nil {
			return &readError{err}
		}
		releases := make([]lease.ReleaseRequest, len(page.Results))
		for i, result := range page.Results {
			releases[i] = lease.ReleaseRequest{Key: result.Record.Key, Owner: result.Record.Owner, Epoch: result.Record.Epoch}
		}
		if _, err := c.BatchRelease(callCtx, releases); err != nil {
			return asUnknownOutcome(err)
		}
		if req.PageToken = page.NextPageToken; req.PageToken == "" {
			return nil
		}
	}
}

func (a *app) printConformance(w io.Writer, run conformanceJSON) {
	for _, check := range run.Checks {
		if check.Result == "failed" {
			fmt.Fprintf(w, "FAILED: %s\n  %s\n", check.Name, check.Message)
		}
	}
	fmt.Fprintf(w, "%d checks passed, %d failed\n", run.Passed, run.Failed)
	if run.Partial > 0 {
		fmt.Fprintf(w, "%d more passed partially; running them in full requires a test clock: %s\n", run.Partial, a.commandLine("dev", "--test-clock"))
	}
	if run.RemainingKeys > 0 {
		fmt.Fprintf(w, "%d test keys remain; remove them with: %s\n", run.RemainingKeys, a.removal(run))
	} else {
		fmt.Fprintln(w, "removed all test keys")
	}
}

// removal returns the command that removes the keys of a run.
func (a *app) removal(run conformanceJSON) string {
	return a.commandLine("retire", "--prefix", run.Prefix, "--with-floor")
}
