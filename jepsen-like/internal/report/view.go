package report

import (
	"cmp"
	"fmt"
	"html/template"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/check"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

// view is the data of the template page.html.
type view struct {
	Style  template.CSS
	Script template.JS

	Title        string
	Status       check.Status
	Headline     string
	Facts        []fact        // the seed, the duration and other totals
	Options      []fact        // the run's settings
	Application  check.Verdict // the checks of the user's program
	Cluster      check.Verdict // the checks of leasenode itself
	Waits        []check.Wait
	Inconclusive []check.Check
	Violations   []violation
	Hidden       int // violations beyond the limit per checker
	Outcomes     []share
	Completed    string            // the percentage of operations with a definite result, even a rejection
	Done         string            // the percentage that succeeded
	Kinds        []kindRow         // the rows of the table of operations
	Columns      []history.Outcome // its columns
	Timeline     timeline
	Events       []history.NodeEvent
	Faults       []history.Fault
	Recoveries   []history.Recovery
}

type fact struct{ Name, Value string }

type violation struct {
	check.Violation
	Number  int
	Picture string // the file with porcupine's visualization of the key, if any
}

// share is the proportion of operations with one outcome.
type share struct {
	Outcome history.Outcome
	Count   int
	Percent float64
}

// kindRow counts the operations of one kind. Counts has an element for each of view.Columns.
type kindRow struct {
	Kind   history.Kind
	Counts []int
	Total  int
	Done   string // percentage that succeeded
}

// viewOf prepares the page's data. pictures maps a key to the file with its visualization.
func viewOf(run history.Run, verdict check.Verdict, pictures map[string]string) view {
	v := view{
		Title:      titleOf(run.Info),
		Status:     verdict.Status(),
		Headline:   verdict.Headline(),
		Facts:      factsOf(run, verdict),
		Waits:      verdict.Waits,
		Columns:    history.Outcomes(),
		Events:     run.Events,
		Faults:     run.Faults,
		Recoveries: run.Recoveries,
	}
	v.Application, v.Cluster = verdict.Split()
	for _, name := range slices.Sorted(maps.Keys(run.Info.Options)) {
		v.Options = append(v.Options, fact{name, run.Info.Options[name]})
	}

	// List the violations on the application's keys first, because they matter most to its author.
	violations := verdict.Violations()
	workload := workloadKeys(run)
	slices.SortStableFunc(violations, func(a, b check.Violation) int {
		return rank(workload, a.Key) - rank(workload, b.Key)
	})
	for _, found := range violations {
		v.Violations = append(v.Violations, violation{
			Violation: found,
			Number:    len(v.Violations) + 1,
			Picture:   pictures[found.Key],
		})
	}

	for _, c := range verdict.Checks {
		v.Hidden += c.Found - len(c.Violations)
		if c.Status == check.Unknown {
			v.Inconclusive = append(v.Inconclusive, c)
		}
	}
	v.countOps(withoutProbes(run.Ops))
	v.Timeline = timelineOf(run, v.Violations)
	return v
}

func titleOf(info history.Info) string {
	return cmp.Or(info.Name, "run")
}

// factsOf returns the figures that summarize the run.
func factsOf(run history.Run, verdict check.Verdict) []fact {
	info := run.Info
	facts := []fact{{"seed", strconv.FormatInt(info.Seed, 10)}}
	if len(info.Nodes) > 0 {
		facts = append(facts, fact{"nodes", fmt.Sprintf("%d (%s)", len(info.Nodes), strings.Join(info.Nodes, ", "))})
	}
	if !info.Began.IsZero() {
		facts = append(facts, fact{"started", info.Began.UTC().Format("2006-01-02 15:04:05 UTC")})
	}

	keys := workloadKeys(run)
	clients := map[string]bool{}
	ops := withoutProbes(run.Ops)
	for _, op := range ops {
		keys[op.Key] = true
		clients[op.Client] = true
	}

	facts = append(facts, fact{"duration", seconds(lengthOf(run))}, fact{"operations", grouped(len(ops))})
	if n := len(run.Requests); n > 0 {
		facts = append(facts, fact{"requests to the service", grouped(n)})
	}
	if probes := len(run.Ops) - len(ops); probes > 0 {
		facts = append(facts, fact{"recovery probes", grouped(probes)})
	}

	return append(
		facts,
		fact{"keys", grouped(len(keys))},
		fact{"clients", grouped(len(clients))},
		fact{"faults", grouped(len(run.Faults))},
		fact{"checked in", verdict.Took.Round(time.Millisecond).String()},
	)
}

// countOps fills in the statistics: v.Outcomes, v.Done, v.Completed and v.Kinds.
func (v *view) countOps(ops []history.Op) {
	byKind := map[history.Kind]map[history.Outcome]int{}
	all := map[history.Outcome]int{}
	for _, op := range ops {
		if byKind[op.Kind] == nil {
			byKind[op.Kind] = map[history.Outcome]int{}
		}
		byKind[op.Kind][op.Outcome]++
		all[op.Outcome]++
	}

	for _, outcome := range history.Outcomes() {
		if n := all[outcome]; n > 0 {
			v.Outcomes = append(v.Outcomes, share{outcome, n, 100 * float64(n) / float64(len(ops))})
		}
	}
	completed := 0
	for outcome, n := range all {
		if Completed(outcome) {
			completed += n
		}
	}

	v.Done = Percent(all[history.OK], len(ops))
	v.Completed = Percent(completed, len(ops))
	for _, kind := range history.Kinds() {
		if byKind[kind] == nil {
			continue
		}
		row := kindRow{Kind: kind}
		for _, outcome := range history.Outcomes() {
			row.Counts = append(row.Counts, byKind[kind][outcome])
			row.Total += byKind[kind][outcome]
		}
		row.Done = Percent(byKind[kind][history.OK], row.Total)
		v.Kinds = append(v.Kinds, row)
	}
}

var functions = template.FuncMap{
	"grouped": grouped,
	"seconds": seconds,
	"join":    strings.Join,
	"took":    func(r history.Recovery) string { return seconds(r.Served - r.Healed) },
	"ms":      func(d time.Duration) int64 { return d.Milliseconds() },
}

// seconds formats d for display.
func seconds(d time.Duration) string {
	if d < time.Minute {
		return fmt.Sprintf("%.3f s", d.Seconds())
	}
	return fmt.Sprintf("%d:%06.3f min", int(d.Minutes()), (d % time.Minute).Seconds())
}

// grouped formats n with commas between the thousands.
func grouped(n int) string {
	digits := strconv.Itoa(n)
	for i := len(digits) - 3; i > 0; i -= 3 {
		digits = digits[:i] + "," + digits[i:]
	}
	return digits
}
