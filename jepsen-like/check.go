package main

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/check"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/nemesis"
	"github.com/leasenode/leasenode/jepsen-like/internal/report"
)

// This file checks a recorded run and prints the result, both after a live run and for --check. The history
// stores the flags that matter, as its "options", so that both give the same verdict.

// Keys of [history.Info.Options].
const (
	optionNode      = "node"
	optionClients   = "clients"
	optionHolders   = "holders"
	optionRerun     = "rerun"
	optionBroken    = "broken"
	optionWorkload  = "workload"
	optionService   = "service"
	optionRecovery  = "recovery"
	optionOmitted   = "omitted faults"
	optionLoad      = "requires load"
	optionSnapshots = "requires snapshots"
)

// maxDrift is how much faster a node's clock may run under the fault clock-fast: 10%.
const maxDrift = 0.1

// checkAndReport checks a run and writes the report to dir.
func checkAndReport(run history.Run, dir string) (check.Verdict, error) {
	v := check.Run(run, optionsFor(run))
	return v, report.Write(dir, run, v)
}

// optionsFor derives the checker options from the run's faults and flags.
func optionsFor(run history.Run) check.Options {
	o := check.Options{
		RequireEvidence: true,
		Application:     run.Info.Options[optionWorkload] != "",
		Load:            run.Info.Options[optionLoad] == "true",
		Snapshots:       run.Info.Options[optionSnapshots] == "true",
		Skip:            map[string]string{},
	}
	o.Service = run.Info.Options[optionService] != ""
	if recoveryLimit, err := time.ParseDuration(run.Info.Options[optionRecovery]); err == nil {
		o.Recovery = recoveryLimit
	}

	skip := func(reason string, checks ...string) {
		for _, name := range checks {
			o.Skip[name] = reason
		}
	}
	if run.Info.Options[optionClients] == "0" {
		skip("--clients is 0", "stale-reads")
	}
	if run.Info.Options[optionHolders] == "0" {
		skip("--holders is 0", "exclusion", "local-views", "fencing")
	}
	if len(run.Info.Nodes) == 1 {
		skip("--nodes is 1", "digests")
	}

	for _, fault := range run.Faults {
		switch nemesis.Kind(fault.Kind) {
		case nemesis.ClockFast:
			o.Rate = maxDrift
		case nemesis.ClockJump:
			skip("the run includes clock jumps", "clock")
		}
	}
	return o
}

// checkDir checks the saved run in dir.
func checkDir(w io.Writer, dir string) error {
	run, warnings, err := readRun(dir)
	if err != nil {
		return err
	}
	v, err := checkAndReport(run, dir)
	if err != nil {
		return err
	}
	recoveryLimit, _ := time.ParseDuration(run.Info.Options[optionRecovery])
	printSummary(w, summary{
		dir:      dir,
		run:      run,
		warnings: warnings,
		verdict:  v,
		recovery: recoveryLimit,
		rerun:    run.Info.Options[optionRerun],
	})
	return outcome(v)
}

// readRun reads a saved history. For a truncated file, it returns the readable part and a warning.
func readRun(dir string) (history.Run, []string, error) {
	file, err := os.Open(filepath.Join(dir, historyFile))
	if errors.Is(err, os.ErrNotExist) {
		return history.Run{}, nil, usagef("%s is not a run directory: %s is missing", dir, historyFile)
	}
	if err != nil {
		return history.Run{}, nil, err
	}
	defer file.Close()
	run, err := history.Read(file)
	if err != nil && len(run.Ops) == 0 {
		return run, nil, fmt.Errorf("%s is not JSON Lines in UTF-8, as a run writes it: %w", file.Name(), err)
	}
	if err != nil {
		return run, []string{fmt.Sprintf("checked only the readable part of the history: %v", err)}, nil
	}
	return run, nil, nil
}

// outcome converts a verdict to the command's error.
func outcome(v check.Verdict) error {
	switch v.Status() {
	case check.Pass:
		return nil
	case check.Fail:
		return errFailed
	default:
		return errUnknown
	}
}

// summary is what is printed at the end of a run.
type summary struct {
	dir         string
	run         history.Run
	verdict     check.Verdict
	warnings    []string
	interrupted bool
	// harnessErr is why the run could not be checked in full, or nil.
	harnessErr error
	recovery   time.Duration // the value of --recovery
	rerun      string        // command that repeats the run
}

// printSummary prints the checks, the statistics and, last, the verdict.
func printSummary(w io.Writer, s summary) {
	fmt.Fprintf(w, "\n%s", s.verdict.Details())
	if s.harnessErr != nil {
		fmt.Fprintf(w, "error: %v\n", s.harnessErr)
	}
	if s.interrupted {
		fmt.Fprintln(w, "note: the run was interrupted; checked the partial history")
	}

	for _, warning := range s.warnings {
		fmt.Fprintf(w, "note: %s\n", warning)
	}
	counts := countOps(s.run.Ops)
	fmt.Fprintf(w, "operations: %d (%s completed); %d renewals and %d releases succeeded\n",
		counts.ops, counts.share(), s.run.Succeeded(history.Renew), s.run.Succeeded(history.Release))
	longest, timedOut := slowest(s.run.Recoveries)
	fmt.Fprintf(w, "recovery: %d node recoveries, slowest %v",
		len(s.run.Recoveries)-timedOut, longest.Round(time.Millisecond))
	if timedOut > 0 {
		fmt.Fprintf(w, "; %d timed out after %v", timedOut, s.recovery)
	}
	fmt.Fprintf(w, "\nsnapshots: %s", countSnapshots(s.run.Events))

	if omitted := s.run.Info.Options[optionOmitted]; omitted != "" {
		fmt.Fprintf(w, "\nomitted faults: %s", omitted)
	}
	fmt.Fprintf(w, "\nreport: %s\n", filepath.Join(s.dir, report.FileName))
	if s.rerun != "" {
		fmt.Fprintf(w, "rerun:  %s\n", s.rerun)
	}

	// If the harness itself failed, the checks covered only part of the run, so do not call that a pass.
	conclusion := s.verdict.Conclusion()
	if s.harnessErr != nil && s.verdict.Status() == check.Pass {
		conclusion = "INCOMPLETE: until the error above," + strings.TrimPrefix(conclusion, "PASS:")
	}
	fmt.Fprintf(w, "\n%s", conclusion)
}
