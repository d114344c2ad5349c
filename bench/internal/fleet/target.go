package fleet

import (
	"fmt"
	"math"
	"strings"
	"time"

	"github.com/leasenode/leasenode/bench/internal/report"
)

type results []result

// find returns nil for a trial that was not run.
func (all results) find(scenario, system string) *result {
	for i, r := range all {
		if r.scenario.name == scenario && r.system == system {
			return &all[i]
		}
	}
	return nil
}

// target is the range in which one measured figure of leasenode must lie, in one scenario. A figure that may
// have any value is only shown.
type target struct {
	scenario, text string
	figure         func(*result) float64
	min, max       float64
}

// targets lists the performance targets. In a result, samples covers the whole trial, and window only the part
// that is measured after the preparation.
func targets(all results, ttl time.Duration) []target {
	// cpuRatio is the CPU usage relative to another trial. It is NaN if that trial failed, is void or was not run.
	cpuRatio := func(reference *result) func(*result) float64 {
		return func(r *result) float64 {
			if reference == nil || reference.err != nil || reference.lag.void() {
				return math.NaN()
			}
			return r.window.summary().cores / reference.window.summary().cores
		}
	}
	written := func(r *result) float64 { return r.window.summary().written }
	restingMemory := func(r *result) float64 { return float64(r.restingMemory()) / mib }
	fences := func(r *result) float64 { return float64(r.samples.summary().fences) }
	// The counter of rejections is cumulative, so subtract its value at the start of the window.
	rejections := func(r *result) float64 { return float64(r.window.summary().rejections - r.window[0].rejections) }
	recovery := func(r *result) float64 { return r.recovery.Seconds() }
	memoryGrowth := func(r *result) float64 {
		half := len(r.window) / 2
		return float64(r.window[half:].summary().memory.Resident) / float64(r.window[:half].summary().memory.Resident)
	}

	// The columns are the scenario, the description, the figure, its minimum and its maximum. scenario.go describes the
	// scenarios. A "fence" is a holder giving up a lease that it could not renew in time.
	return []target{
		{small, "CPU, relative to etcd with a lease per key", cpuRatio(all.find(small, etcdPerKey)), 0, math.Inf(1)},
		{large, "CPU, relative to etcd with a lease per holder", cpuRatio(all.find(large, etcdPerHolder)), 0, math.Inf(1)},
		{large, "MB/s written per node", written, 0, 0.5},
		{large, "memory (RSS) per node at the end of the window, MiB", restingMemory, 0, 150},
		{overload, "acquires rejected in the window (not the whole trial)", rejections, 1, math.Inf(1)},
		{overload, "leases lost", fences, 0, 0},
		{overload, "peak memory in the second half of the window, relative to the first", memoryGrowth, 0, 1.1},
		{outage, "seconds until all leases are held again", recovery, 0, 2 * ttl.Seconds()},
	}
}

// targetTable evaluates the targets of the scenarios that were run.
func targetTable(all results, ttl time.Duration) (text string, evaluated report.Targets) {
	if len(all) == 0 {
		return "", nil
	}
	text = report.Section{Title: "Targets"}.Markdown(2) +
		report.Header("scenario", "figure", "measured", "target", "result")
	for _, t := range targets(all, ttl) {
		r := all.find(t.scenario, leasenode)
		if r == nil {
			continue
		}
		measured := ""
		verdict := report.Missed
		goal := fmt.Sprint("≤ ", t.max)
		if t.min > 0 {
			goal = fmt.Sprint("≥ ", t.min)
		}
		if r.lag.void() {
			measured = "void: " + r.lag.String()
			verdict = report.Unmeasured
		} else if r.err != nil {
			measured = r.err.Error()
		} else if v := t.figure(r); !math.IsNaN(v) {
			measured = strings.TrimSuffix(fmt.Sprintf("%.3f", v), ".000")
			verdict = report.MetIf(t.min <= v && v <= t.max)
		}
		if t.min == 0 && math.IsInf(t.max, 1) {
			text += report.Line(t.scenario, t.text, measured, "", "")
			continue
		}
		evaluated = append(evaluated, report.Target{
			Name:    fmt.Sprintf("%s: %s (target %s)", t.scenario, t.text, goal),
			Verdict: verdict,
		})
		text += report.Line(t.scenario, t.text, measured, goal, verdict)
	}
	return text, evaluated
}
