package tenants

import (
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/leasenode/leasenode/bench/internal/measure"
	"github.com/leasenode/leasenode/bench/internal/report"
)

// results collects what the phases measure, and renders the report, which has one table for each phase.
//
// A figure is a named quantity, with one value for each time that it was measured. It may have a target, which is a
// limit on the median. Its name has the form "column, row", and so gives its place in the table: for example,
// "host lost, failed requests".
//
// results is not safe for concurrent use.
type results struct {
	version     string
	experiments []*experiment // the last one receives the figures
}

// experiment is the results of one phase.
type experiment struct {
	report.Section
	figures []*figure
	// sanityChecks show that the phase did what it claims. The report names only those that fail.
	sanityChecks report.Targets
}

type figure struct {
	column, row string
	values      []float64
	target      *limit // optional
}

// limit is a condition on a value, with its text for the report.
type limit struct {
	text   string
	allows func(float64) bool
}

func atMost(bound float64) limit {
	return limit{fmt.Sprint("≤ ", bound), func(v float64) bool { return v <= bound }}
}

func below(bound float64) limit {
	return limit{fmt.Sprint("< ", bound), func(v float64) bool { return v < bound }}
}

func atLeast(bound float64) limit {
	return limit{fmt.Sprint("≥ ", bound), func(v float64) bool { return v >= bound }}
}

func exactly(want float64) limit {
	return limit{fmt.Sprint("= ", want), func(v float64) bool { return v == want }}
}

// begin starts the results of a phase.
func (r *results) begin(section report.Section) {
	r.experiments = append(r.experiments, &experiment{Section: section})
}

func (r *results) current() *experiment { return r.experiments[len(r.experiments)-1] }

// figure returns a figure of the current phase, which it adds if it is new.
func (r *results) figure(name string) *figure {
	e := r.current()
	column, row, _ := strings.Cut(name, ", ")
	if f := e.find(column, row); f != nil {
		return f
	}
	f := &figure{column: column, row: row}
	e.figures = append(e.figures, f)
	return f
}

// record adds a value to a figure.
func (r *results) record(name string, value float64) {
	f := r.figure(name)
	f.values = append(f.values, value)
}

// require sets the target of a figure. A figure without values misses it.
func (r *results) require(name string, l limit) { r.figure(name).target = &l }

// check adds a value to a figure, and sets its target.
func (r *results) check(name string, value float64, l limit) {
	r.record(name, value)
	r.require(name, l)
}

// sanityCheck adds a target that is not part of the table. If it is missed, the other figures mean little.
func (r *results) sanityCheck(name string, value float64, l limit) {
	e := r.current()
	e.sanityChecks = append(e.sanityChecks, report.Target{
		Name:    fmt.Sprintf("%s: %s is %v (sanity check %s)", e.Title, name, value, l.text),
		Verdict: report.MetIf(l.allows(value)),
	})
}

// last returns the latest value of a figure, which must have one.
func (r *results) last(name string) float64 {
	values := r.figure(name).values
	return values[len(values)-1]
}

func (r *results) median(name string) float64 { return measure.Median(r.figure(name).values) }

// report renders each phase as a description and a table.
func (r *results) report(intro string) *report.Report {
	out := &report.Report{Intro: intro}
	out.AddVersion(r.version)
	for _, e := range r.experiments {
		out.Body += e.Markdown(2) + e.table() + e.sanitySummary()
		out.Targets = append(out.Targets, e.sanityChecks...)
		for _, f := range e.figures {
			if f.target != nil {
				name := fmt.Sprintf("%s (%s): %s (target %s)", e.Title, f.column, f.row, f.target.text)
				out.Targets = append(out.Targets, report.Target{Name: name, Verdict: f.verdict()})
			}
		}
	}
	return out
}

// find returns nil if there is no such figure.
func (e *experiment) find(column, row string) *figure {
	for _, f := range e.figures {
		if f.column == column && f.row == row {
			return f
		}
	}
	return nil
}

// table renders the figures. Each column of figures is followed by one with their targets.
func (e *experiment) table() string {
	var columns, rows []string
	table := report.Table{Columns: []string{"figure"}}
	for _, f := range e.figures {
		if !slices.Contains(columns, f.column) {
			columns = append(columns, f.column)
			table.Columns = append(table.Columns, f.column, "target")
		}
		if !slices.Contains(rows, f.row) {
			rows = append(rows, f.row)
		}
	}

	for _, row := range rows {
		cells := []any{row}
		for _, column := range columns {
			measured, target := e.find(column, row).cells()
			cells = append(cells, measured, target)
		}
		table.Add(cells...)
	}
	return table.Markdown()
}

// sanitySummary says whether the sanity checks passed. Those that failed are listed with the missed targets.
func (e *experiment) sanitySummary() string {
	switch {
	case len(e.sanityChecks) == 0:
		return ""
	case e.sanityChecks.Check() != nil:
		return "\n**The experiment did not run as described.** The failed sanity checks are listed at the top.\n"
	}
	return fmt.Sprintf("\nAll %d checks that the experiment really ran as described have passed.\n", len(e.sanityChecks))
}

// cells formats the figure and its target. Both are empty if f is nil.
func (f *figure) cells() (measured, target string) {
	if f == nil {
		return "", ""
	}
	measured = "nothing"
	if len(f.values) > 0 {
		measured = summary(f.values)
	}
	if f.target != nil {
		target = fmt.Sprintf("%s: %s", f.target.text, f.verdict())
	}
	return measured, target
}

// verdict evaluates the figure's target, which it must have.
func (f *figure) verdict() report.Verdict {
	return report.MetIf(len(f.values) > 0 && f.target.allows(measure.Median(f.values)))
}

// summary is like [report.Summary], but shows a count without decimals.
func summary(values []float64) string {
	if len(values) == 1 && values[0] == math.Trunc(values[0]) {
		return report.Count(int(values[0]))
	}
	return report.Summary(values)
}
