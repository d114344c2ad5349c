package tenants

import (
	"fmt"
	"math"

	"github.com/leasenode/leasenode/bench/internal/measure"
	"github.com/leasenode/leasenode/bench/internal/report"
)

// results collects what the phases measure, and renders the report. A figure is a named quantity, such as "longest
// shutdown, seconds", with one value for each time that it was measured. It may have a target.
//
// results is not safe for concurrent use.
type results struct {
	version string
	names   []string // of the figures, in order
	figures map[string][]float64
	targets []target
}

// target applies a limit to the median of a figure.
type target struct {
	figure string
	limit  limit
}

// limit is a condition on a value, with its text for the report.
type limit struct {
	text   string
	allows func(float64) bool
}

func atMost(bound float64) limit {
	return limit{fmt.Sprint("<= ", bound), func(v float64) bool { return v <= bound }}
}

func below(bound float64) limit {
	return limit{fmt.Sprint("< ", bound), func(v float64) bool { return v < bound }}
}

func atLeast(bound float64) limit {
	return limit{fmt.Sprint(">= ", bound), func(v float64) bool { return v >= bound }}
}

func exactly(want float64) limit {
	return limit{fmt.Sprint("= ", want), func(v float64) bool { return v == want }}
}

// record adds a value to a figure.
func (r *results) record(name string, value float64) {
	if r.figures[name] == nil {
		r.names = append(r.names, name)
	}
	r.figures[name] = append(r.figures[name], value)
}

// require sets a target for a figure. A figure without values misses it.
func (r *results) require(name string, l limit) {
	r.targets = append(r.targets, target{name, l})
}

// check adds a value to a figure. The first value also sets its target.
func (r *results) check(name string, value float64, l limit) {
	if r.figures[name] == nil {
		r.require(name, l)
	}
	r.record(name, value)
}

// last returns the latest value of a figure, which must have one.
func (r *results) last(name string) float64 {
	values := r.figures[name]
	return values[len(values)-1]
}

func (r *results) median(name string) float64 { return measure.Median(r.figures[name]) }

// report renders two tables: the figures with targets, and all others.
func (r *results) report(intro string) *report.Report {
	out := &report.Report{Intro: intro}
	out.AddVersion(r.version)
	out.Body = "## Targets\n\n" + report.Header("figure", "measured", "target", "result")
	shown := map[string]bool{}
	for _, t := range r.targets {
		measured, verdict := "nothing", report.Missed
		if values := r.figures[t.figure]; len(values) > 0 {
			measured = summary(values)
			verdict = report.MetIf(t.limit.allows(r.median(t.figure)))
		}
		out.Targets = append(out.Targets, report.Target{Name: t.figure, Verdict: verdict})
		out.Body += report.Line(t.figure, measured, t.limit.text, verdict)
		shown[t.figure] = true
	}

	out.Body += "\n## Other figures\n\n" + report.Header("figure", "measured")
	for _, name := range r.names {
		if !shown[name] {
			out.Body += report.Line(name, summary(r.figures[name]))
		}
	}
	return out
}

// summary is like [report.Summary], but shows a count without decimals.
func summary(values []float64) string {
	if len(values) == 1 && values[0] == math.Trunc(values[0]) {
		return report.Count(int(values[0]))
	}
	return report.Summary(values)
}
