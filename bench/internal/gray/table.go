package gray

import (
	"errors"
	"fmt"
	"time"

	"github.com/leasenode/leasenode/bench/internal/measure"
	"github.com/leasenode/leasenode/bench/internal/report"
)

// row has the trials of one system under one fault.
type row struct {
	fault   fault
	system  string
	results []result
	// err is set if a trial could not be completed.
	err error
}

// summary combines the trials of a row. It has the total of the writes, and the worst of every other figure. The
// text of intro, below, defines the figures.
type summary struct {
	result
	medianGap time.Duration
}

func summarize(results []result) summary {
	var s summary
	var gaps []float64
	for _, r := range results {
		s.Sent += r.Sent
		s.Succeeded += r.Succeeded
		s.Stopped = max(s.Stopped, r.Stopped)
		s.Exits = max(s.Exits, r.Exits)
		s.Elections = max(s.Elections, r.Elections)
		s.Baseline = max(s.Baseline, r.Baseline)
		s.Latency = max(s.Latency, r.Latency)
		s.Gap = max(s.Gap, r.Gap)
		s.Recovered = max(s.Recovered, r.Recovered)
		s.OwnersBack = max(s.OwnersBack, r.OwnersBack)
		gaps = append(gaps, float64(r.Gap))
	}
	s.medianGap = time.Duration(measure.Median(gaps))
	return s
}

const intro = `# Gray failures

A gray failure is one in which a disk, a link or a node becomes slow or silent, instead of failing outright.
This benchmark injects such faults into leasenode and etcd, and measures what their clients see.

Each trial has three nodes with default settings, and %d owners with a TTL of %v. Meanwhile, clients keep
writing: each write acquires a new key in leasenode, or puts one in etcd. A write fails if it takes over %v.

The faults are grouped by the target that leasenode must meet. etcd has no targets. The tables have these columns:

- **Owners stopped** counts the owners that had to stop working, because they could not renew in time.
- **Node exits** counts the nodes whose process exited without being killed.
- **Elections** is how much the Raft term has increased.
- **Median latency** is that of the writes. A failed write counts as infinitely slow, so ∞ means that at least half
  of them failed.
- **Gap** is the longest time without a successful write, up to the end of the trial.

If a row has several trials, it shows the median gap, the writes of all trials, and the worst of each other figure.`

// report renders a table for each target. The error lists the trials that have failed, or lost a lease.
func (c *Suite) report(rows []*row) (*report.Report, error) {
	out := &report.Report{Intro: fmt.Sprintf(intro, ownerCount, c.ttl, writeTimeout(c.ttl))}
	var failures []error
	for _, r := range rows {
		if r.err != nil {
			failures = append(failures, fmt.Errorf("%v, %s: %w", r.fault, r.system, r.err))
			continue
		}
		out.AddVersion(r.results[0].Version)
		mayStop := r.system == etcd || r.fault.Kind == stallAll // nothing can be renewed while every disk stalls
		if stopped := summarize(r.results).Stopped; stopped > 0 && !mayStop {
			failures = append(failures, fmt.Errorf("%v, %s: %d leases were lost", r.fault, r.system, stopped))
		}
	}

	for _, group := range report.GroupBy(rows, func(r *row) string { return r.fault.spec().target.text }) {
		text, evaluated := targetTable(group)
		out.Body += text
		out.Targets = append(out.Targets, evaluated...)
	}
	return out, errors.Join(failures...)
}

// targetTable renders and evaluates rows that have the same target.
func targetTable(rows []*row) (text string, evaluated report.Targets) {
	target := rows[0].fault.spec().target
	table := report.Table{Columns: []string{
		"condition", "system", "owners stopped", "node exits", "elections",
		"writes succeeded", "median latency", "gap", target.column, "result",
	}}
	for i, r := range rows {
		condition := r.fault.String()
		if i > 0 && rows[i-1].fault == r.fault {
			condition = "" // only the first row of a fault shows it
		}
		name := fmt.Sprintf("%v, %s (target: %s)", r.fault, r.system, target.text)
		if r.err != nil {
			evaluated = append(evaluated, report.Target{Name: name, Verdict: report.Unmeasured})
			table.Add(condition, r.system, "", "", "", "", "", "", "", "**trial failed**")
			continue
		}

		s := summarize(r.results)
		verdict, figure := target.check(s, reference(rows, r))
		if r.system == etcd {
			verdict = "" // targets apply only to leasenode
		} else {
			evaluated = append(evaluated, report.Target{Name: name, Verdict: verdict})
		}
		gap := format(s.medianGap)
		if len(r.results) > 1 {
			gap += fmt.Sprintf(" (worst of %d: %s)", len(r.results), format(s.Gap))
		}
		table.Add(condition, r.system, s.Stopped, s.Exits, s.Elections,
			fmt.Sprint(100*s.Succeeded/max(s.Sent, 1), " %"), format(s.Latency), gap, figure, verdict)
	}
	section := report.Section{Title: "Target: " + target.text, Text: target.legend}
	return section.Markdown(2) + table.Markdown(), evaluated
}

// reference returns the summary of etcd with which to compare a row, or nil.
func reference(rows []*row, of *row) *summary {
	for _, r := range rows {
		isCounterpart := r != of && r.fault == of.fault && r.system == etcd
		if isCounterpart && r.err == nil {
			return new(summarize(r.results))
		}
	}
	return nil
}

func format(d time.Duration) string {
	switch {
	case d == never:
		return "∞"
	case d >= time.Second:
		return fmt.Sprintf("%.2f s", d.Seconds())
	}
	return fmt.Sprintf("%.1f ms", d.Seconds()*1000)
}
