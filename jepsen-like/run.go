package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/leasenode/leasenode/jepsen-like/internal/check"
	"github.com/leasenode/leasenode/jepsen-like/internal/nemesis"
)

// historyFile is in the run directory.
const historyFile = "history.jsonl"

// chaos executes and checks a run, and prints the result.
//
// If the harness itself fails after the workload has started, the partial history is still checked. It can show
// a violation, but cannot pass.
func chaos(ctx context.Context, env environment, c runConfig) error {
	release, err := c.findBinary(ctx, env.stderr)
	if err != nil {
		return err
	}
	defer release()
	announce(env.stdout, c)
	r, harnessErr := runOnce(ctx, env.stdout, c)
	if harnessErr != nil && !r.workloadStarted {
		return fmt.Errorf("%w\nsee the logs in %s", harnessErr, c.out)
	}

	v, err := checkAndReport(r.run, c.out)
	if err != nil {
		return errors.Join(harnessErr, err)
	}
	printSummary(env.stdout, summary{
		dir:         c.out,
		run:         r.run,
		verdict:     v,
		warnings:    r.warnings,
		interrupted: r.interrupted,
		harnessErr:  harnessErr,
		recovery:    c.recovery,
		rerun:       c.rerun,
	})
	if harnessErr != nil && v.Status() != check.Fail {
		return errUnknown
	}
	return outcome(v)
}

func announce(w io.Writer, c runConfig) {
	what := fmt.Sprintf("%d nodes (%s)", c.nodes, c.node)
	if c.broken != "" {
		what += ", injected bug (" + c.broken + ")"
	}
	fmt.Fprintf(w, "%s, %d clients, %d holders, %d faults in %v, seed %d\ndirectory: %s\n",
		what, c.clients, c.holders, len(c.schedule.Steps)+len(c.schedule.Takeovers), c.schedule.Time, c.seed, c.out)
	if len(c.omitted) > 0 {
		fmt.Fprintf(w, "omitted faults: %s\n", omittedText(c.omitted))
	}
}

// omittedText lists the omitted faults and how to enable them.
func omittedText(kinds []nemesis.Kind) string {
	var names []string
	for _, kind := range kinds {
		names = append(names, string(kind))
	}
	return strings.Join(names, ", ") + " (these require --node chaosnode)"
}
