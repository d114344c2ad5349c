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

// checkTimeout is how long one check may take. It is longer than any wait in one.
const checkTimeout = 2 * time.Minute

func (a *app) conformanceCommand() *cobra.Command {
	var prefix, dir string
	cmd := &cobra.Command{
		Use:   "conformance",
		Short: "Check that a cluster keeps the promises of leasenode",
		Long: `Run the checks of the Go package lease/leasetest against a cluster: exclusion, epochs,
retries, waiting, history, limits and watching. They use keys of their own below --prefix.
The command releases and retires these keys at the end, and says so if some are left. Since
keys were retired, new keys no longer begin at epoch 1. For that reason, retire no keys
meanwhile, and run it once at a time.

About half of the checks need time to pass at their command, to the millisecond. A cluster
whose clock runs is checked as far as they come. For all of it, run the command on a cluster
with a test clock: "leasenode dev --test-clock". Its folder is --data-dir. They move the clock
by hours, so all leases there end.

Exit codes: 0 if nothing is wrong, 1 if a check has failed, 5 if the cluster does not
answer.`,
		Example: `  leasenode conformance
  leasenode conformance --endpoints 10.0.0.1:7201 -o json | jq '.checks[] | select(.result == "failed")'`,
		Args: noArguments,
	}
	cmd.Flags().StringVar(&prefix, "prefix", "conformance/", "what the keys of the checks begin with, 1 to 64 bytes")
	cmd.Flags().StringVar(&dir, "data-dir", "leasenode-data", "data directory of the dev cluster, if the cluster has a test clock")
	cmd.RunE = a.action(func(ctx context.Context, _ []string) error {
		if len(prefix) > maxConformancePrefix {
			return usagef("--prefix has %d bytes: it can have 1 to %d", len(prefix), maxConformancePrefix)
		}
		return a.withCluster(func(c clusterClient) error { return a.conformance(ctx, c, prefix, dir) })
	})
	return cmd
}

const maxConformancePrefix = 64

type conformanceJSON struct {
	Passed int `json:"passed"`
	Partly int `json:"partly"`
	Failed int `json:"failed"`
	// TestClock says whether the checks could move the clock.
	TestClock bool `json:"test_clock"`
	// Prefix is what the keys of this run begin with, and Left how many of them are left.
	Prefix string        `json:"prefix"`
	Left   int           `json:"left"`
	Checks []checkedJSON `json:"checks"`
}

// checkedJSON is what a check has found: its result is passed, partly or failed.
type checkedJSON struct {
	Name    string `json:"name"`
	Result  string `json:"result"`
	Message string `json:"message"`
}

// conformance runs all checks, and cleans up also if ctx ends.
func (a *app) conformance(ctx context.Context, c clusterClient, prefix, dir string) error {
	subject, err := a.subject(ctx, c, dir)
	if err != nil {
		return err
	}
	run := conformanceJSON{TestClock: subject.Advance != nil, Prefix: prefix + rand.Text()[:8] + "/", Checks: []checkedJSON{}}
	subject.Prefix = run.Prefix
	a.notice("checking the cluster, which takes up to a minute ...")
	if subject.BaseEpoch, err = a.baseEpoch(ctx, c, run.Prefix+"first"); err == nil {
		err = a.runChecks(ctx, subject, &run)
	}
	var leftErr error
	if run.Left, leftErr = a.removeKeys(context.WithoutCancel(ctx), c, run.Prefix); leftErr != nil {
		err = fmt.Errorf("%w; keys of the checks may be left: remove them with %s", cmp.Or(err, leftErr), a.removal(run))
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

// subject returns the cluster as the checks want it, with its clock if that can be moved.
func (a *app) subject(ctx context.Context, c clusterClient, dir string) (leasetest.Subject, error) {
	subject := leasetest.Subject{Store: c, Watcher: c, Retries: true}
	within, cancel := a.within(ctx, 0)
	defer cancel()
	result, err := c.Get(within, lease.GetRequest{Key: "clock"})
	if err != nil {
		return subject, &readError{err}
	}
	status, err := c.Status(within)
	if err != nil {
		return subject, &readError{err}
	}
	if settings, err := c.Settings(within); err == nil { // or else the defaults
		subject.Retention = leasetest.Retention{Grants: int(settings["history-grants"]), Renewals: int(settings["history-renewals"])}
	}
	if !status.TestClock {
		return subject, nil
	}
	now, err := devcluster.Advance(ctx, dir, 0, a.timeoutOr(devcluster.AdvanceTimeout))
	if err != nil {
		return subject, fmt.Errorf("the cluster has a test clock, which the checks have to move: %w", err)
	}
	if now != result.Now {
		return subject, usagef("--data-dir %s is that of another cluster: name the one of the cluster that is checked", dir)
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

// baseEpoch returns the epoch after which new keys continue, by the grant of one.
func (a *app) baseEpoch(ctx context.Context, c clusterClient, key string) (uint64, error) {
	ctx, cancel := a.within(ctx, 0)
	defer cancel()
	result, err := c.Acquire(ctx, lease.AcquireRequest{Key: key, Owner: "conformance", TTL: time.Second})
	if err != nil {
		return 0, asUnknownOutcome(err)
	}
	return result.Record.Epoch - 1, nil
}

// probePause is the time between two reads that find out whether the cluster still answers.
const probePause = time.Second

// whileAnswering returns a context that ends with ctx, or when the cluster has not answered for
// --timeout. Call the returned function in the end.
func (a *app) whileAnswering(ctx context.Context, store lease.Store, key string) (context.Context, func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	var probing sync.WaitGroup
	probing.Go(func() {
		for ctx.Err() == nil {
			within, done := a.within(ctx, 0)
			if _, err := store.Get(within, lease.GetRequest{Key: key}); err != nil {
				cancel(&readError{err})
			}
			done()
			select {
			case <-ctx.Done():
			case <-time.After(probePause):
			}
		}
	})
	return ctx, func() { cancel(nil); probing.Wait() }
}

// runChecks adds the results of all checks to run. It returns an error if ctx ends, or the cluster
// does not answer any more.
func (a *app) runChecks(ctx context.Context, subject leasetest.Subject, run *conformanceJSON) error {
	ctx, done := a.whileAnswering(ctx, subject.Store, run.Prefix+"first")
	defer done()
	for _, check := range slices.Concat(leasetest.Checks(), leasetest.WatchChecks()) {
		within, cancel := context.WithTimeoutCause(ctx, checkTimeout, &timeoutError{checkTimeout})
		err := check.Against(within, subject)
		cancel()
		result := checkedJSON{Name: check.Name, Result: "passed"}
		switch {
		case ctx.Err() != nil:
			return fmt.Errorf("stopped after %d checks: %w", len(run.Checks), context.Cause(ctx))
		case err == nil:
			run.Passed++
		case errors.Is(err, leasetest.ErrNeedsClock):
			run.Partly++
			result.Result = "partly"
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
		return a.retireSome(ctx, c, lease.RetireRequest{Keys: keys, Mode: lease.RetireWithFloor, By: a.actor("")}, &result)
	})
	return len(result.Rejected), err
}

// releaseHeld releases all leases of keys with prefix. Their owners are the checks, which have ended.
func (a *app) releaseHeld(ctx context.Context, c clusterClient, prefix string) error {
	req := lease.ListRequest{Prefix: prefix, PageSize: lease.MaxBatchRelease, Selection: lease.HeldOnly}
	for {
		within, cancel := a.within(ctx, 0)
		defer cancel()
		page, err := c.List(within, req)
		if err != nil {
			return &readError{err}
		}
		releases := make([]lease.ReleaseRequest, len(page.Results))
		for i, result := range page.Results {
			releases[i] = lease.ReleaseRequest{Key: result.Record.Key, Owner: result.Record.Owner, Epoch: result.Record.Epoch}
		}
		if _, err := c.BatchRelease(within, releases); err != nil {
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
	if run.Partly > 0 {
		fmt.Fprintf(w, "%d more passed as far as they came. The rest of them needs a cluster with a test clock: %s\n", run.Partly, a.commandLine("dev", "--test-clock"))
	}
	if run.Left > 0 {
		fmt.Fprintf(w, "%d keys of the checks are left; remove them with: %s\n", run.Left, a.removal(run))
	} else {
		fmt.Fprintln(w, "the keys of the checks are removed")
	}
}

// removal returns the command that removes the keys of a run.
func (a *app) removal(run conformanceJSON) string {
	return a.commandLine("retire", "--prefix", run.Prefix, "--with-floor")
}
