package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/leasenode/leasenode/jepsen-like/internal/check"
	"github.com/leasenode/leasenode/jepsen-like/internal/nemesis"
)

// Files in a run directory.
const (
	historyFile  = "history.jsonl"
	scheduleFile = "schedule.json"
	shrunkFile   = "shrunk.json"
)

// chaos executes and checks a run, and prints the result. With --shrink, it then minimizes a
// failing schedule.
func chaos(ctx context.Context, p environment, c runConfig) error {
	release, err := c.findBinary(ctx, p.stderr)
	if err != nil {
		return err
	}
	defer release()
	announce(p.stdout, c)
	r, harnessErr := runOnce(ctx, p.stdout, c, c.out)
	if harnessErr != nil && !r.loaded {
		return fmt.Errorf("%w\nsee the logs in %s", harnessErr, c.out)
	}
	v, err := checkAndReport(r.run, c.out)
	if err != nil {
		return errors.Join(harnessErr, err)
	}
	printSummary(p.stdout, summary{dir: c.out, run: r.run, verdict: v, warnings: r.warnings, interrupted: r.interrupted, harnessErr: harnessErr, recovery: c.recovery, rerun: c.rerun})
	if harnessErr != nil && v.Status() != check.Fail {
		return harnessErr
	}
	if harnessErr != nil {
		fmt.Fprintf(p.stderr, "leasenode-chaos: %v\n", harnessErr)
	}
	if v.Status() == check.Fail && c.shrink > 0 && !r.interrupted {
		if err := shrink(ctx, p.stdout, c, v); err != nil {
			return err
		}
	}
	return outcome(v)
}

func announce(w io.Writer, c runConfig) {
	what := fmt.Sprintf("%d nodes (%s)", c.nodes, c.node)
	if len(c.endpoints) > 0 {
		what = "cluster at " + strings.Join(c.endpoints, ",")
	}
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

// shrinkAttempts is how often a candidate schedule must pass to be discarded. Failures are not
// deterministic.
const shrinkAttempts = 3

// shrink searches for a smaller failing schedule for up to c.shrink, and saves the smallest.
func shrink(ctx context.Context, w io.Writer, c runConfig, found check.Verdict) error {
	ctx, cancel := context.WithTimeout(ctx, c.shrink)
	defer cancel()
	var harnessErr error
	n := 0
	small := nemesis.Shrink(ctx, c.schedule, func(s nemesis.Schedule) bool {
		for range shrinkAttempts {
			if ctx.Err() != nil || harnessErr != nil {
				return false
			}
			n++
			again, err := failsAgain(ctx, c, attempt{schedule: s, number: n}, found)
			harnessErr = err
			fmt.Fprintf(w, "shrink %d: %d faults in %v: %s\n", n, len(s.Steps), s.Time, map[bool]string{true: "failed", false: "passed"}[again])
			if again {
				return true
			}
		}
		return false
	})
	text, err := small.Encode()
	path := filepath.Join(c.out, shrunkFile)
	if err := errors.Join(harnessErr, err, os.WriteFile(path, text, 0o644)); err != nil {
		return err
	}
	fmt.Fprintf(w, "smallest failing schedule: %d faults in %v; replay with --schedule %s\n", len(small.Steps), small.Time, path)
	return nil
}

// attempt is a numbered candidate schedule.
type attempt struct {
	schedule nemesis.Schedule
	number   int
}

// failsAgain runs c with another schedule and reports whether some check that failed
// before fails again.
func failsAgain(ctx context.Context, c runConfig, a attempt, before check.Verdict) (bool, error) {
	c.schedule, c.time = a.schedule, a.schedule.Time
	c.out = filepath.Join(c.out, "shrink", fmt.Sprint(a.number))
	if err := os.MkdirAll(c.out, 0o755); err != nil {
		return false, err
	}
	r, err := runOnce(ctx, io.Discard, c, c.out)
	if ctx.Err() != nil || r.interrupted {
		return false, nil // interrupted
	}
	if err != nil {
		return false, err
	}
	v, err := checkAndReport(r.run, c.out)
	return err == nil && failsLike(v, before), err
}
