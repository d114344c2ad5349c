package gray

import (
	"errors"
	"fmt"
	"strings"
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

The results have these columns:

- **System** is etcd, or leasenode with one of its two log stores, bolt and wal.
- **Owners stopped** counts the owners that had to stop working, because they could not renew in time.
- **Elections** is how much the Raft term has increased.
- **Gap** is the longest time without a successful write, up to the end of the trial.
- **Target** is the project's goal for leasenode, and **result** says whether it was met.

If a row has several trials, it shows the median gap, the writes of all trials, and the worst of each other figure.

Some results include the figure that was compared with the target. For example:

- **met: 0.343 (worst 0.227)** gives leasenode's gap as a fraction of etcd's, so lower is better. The first number
  compares their median gaps: 0.398 s / 1.16 s. The second compares their worst gaps: 0.419 s / 1.85 s. It is the
  smaller one here because etcd's gaps vary more. Both must meet the target.
- **met: 4.00 s (healthy: 3.3 ms)** is a recovery time. The median latency was 3.3 ms before the fault, and was back
  within twice that 4 s after the fault began.
- **met: 333.6 ms**, for the target "owners back", is the time from the end of the stall until all owners worked again.

etcd has no targets, so its result is at most a figure for comparison.

**∞** means "never". In the result column, the system did not recover during the trial. As a median latency, it means
that at least half of the writes failed, because a failed write counts as infinitely slow.`

// report renders the rows. The error lists the failed trials.
func (c *Suite) report(rows []*row) (*report.Report, error) {
	out := &report.Report{
		Intro: fmt.Sprintf(intro, ownerCount, c.ttl, writeTimeout(c.ttl)),
		Body: "## Results\n\n" + report.Header("condition", "system", "owners stopped", "node exits", "elections",
			"writes succeeded", "median latency", "gap", "target", "result"),
	}
	var failures []error
	for i, r := range rows {
		target := r.fault.spec().target
		title := r.fault.String()
		goal := target.text
		if i > 0 && rows[i-1].fault == r.fault {
			title, goal = "", "" // only the first row of a fault shows them
		}
		if r.err != nil {
			out.Body += report.Line(title, r.system, "", "", "", "", "", "", goal, "**trial failed**")
			failures = append(failures, fmt.Errorf("%v, %s: %w", r.fault, r.system, r.err))
			continue
		}
		out.AddVersion(r.results[0].Version)
		s := summarize(r.results)
		verdict, outcome := target.check(s, reference(rows, r))
		// Targets apply only to leasenode. The cell is the verdict, followed by the deciding figure if any.
		if r.system != etcd {
			outcome = strings.TrimSuffix(string(verdict)+": "+outcome, ": ")
			out.Targets = append(out.Targets, report.Target{
				Name:    fmt.Sprintf("%v, %s: %s", r.fault, r.system, target.text),
				Verdict: verdict,
			})
		}
		gap := format(s.medianGap)
		if len(r.results) > 1 {
			gap += fmt.Sprintf(" (worst of %d: %s)", len(r.results), format(s.Gap))
		}
		out.Body += report.Line(title, r.system, s.Stopped, s.Exits, s.Elections,
			fmt.Sprint(100*s.Succeeded/max(s.Sent, 1), " %"), format(s.Latency), gap, goal, outcome)
	}
	return out, errors.Join(failures...)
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
