package workloads

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/leasenode/leasenode/bench/internal/measure"
	"github.com/leasenode/leasenode/bench/internal/report"
)

// This file runs the workloads, which table.go defines, and turns their measurements into rows of the report.
//
// A workload is one operation with a number of clients, such as acquires from 128 clients. It runs on several systems,
// such as leasenode and etcd. In each round, every system is measured once, which yields one sample. A row shows one
// statistic of those samples, such as the rate or the p99 latency, with a column for each system.

// Plan sets the length of a run.
type Plan struct {
	// Rounds is the number of measurements per system and workload.
	Rounds int
	// WarmUp is the load on each system before its first measurement. ZooKeeper gets JVMWarmUp
	// instead, for JIT compilation.
	WarmUp, JVMWarmUp time.Duration
	// Each measurement runs for Warm without counting, and is then measured for Window.
	Warm, Window time.Duration
	// Kills is the number of leader kills per system.
	Kills int
	// LargeKeys is the number of keys with which [Large] fills each system.
	LargeKeys int
	Rest      RestPlan
}

// NotInstalled marks a missing system.
const NotInstalled = "not installed"

// Results holds the report rows and errors of a phase.
type Results struct {
	Rows   []report.Row // throughput and latency
	Costs  []report.Row // resource usage
	Rest   []report.Row // resource usage of idle clusters
	Faults []string     // error messages
}

// Add appends the results of another phase.
func (f *Results) Add(other Results) {
	f.Rows = append(f.Rows, other.Rows...)
	f.Costs = append(f.Costs, other.Costs...)
	f.Rest = append(f.Rest, other.Rest...)
	f.Faults = append(f.Faults, other.Faults...)
}

// Progress receives progress messages.
type Progress func(line string)

// Load runs workloads on clusters. No goroutine outlives Run.
type Load struct {
	clusters       Clusters
	warmUpWorkload workload // what warms the systems up
	workloads      []workload
	opened         *closers // the clients that the workloads have opened
	progress       Progress
}

// NewLoad returns the standard workloads. Call Close before stopping the clusters.
func NewLoad(clusters Clusters, progress Progress) *Load {
	opened := &closers{}
	warmUpWorkload := acquireWorkload(&sessions{clusters: clusters, callers: manyCallers, opened: opened})
	return &Load{
		clusters:       clusters,
		warmUpWorkload: warmUpWorkload,
		workloads:      table(clusters, opened),
		opened:         opened,
		progress:       progress,
	}
}

// Close ends all sessions.
func (l *Load) Close() error { return l.opened.close() }

// Run measures all workloads. If ctx is done, the remaining ones fail.
func (l *Load) Run(ctx context.Context, p Plan) Results {
	var results Results
	if len(l.workloads) > 0 && len(l.warmUpWorkload.systems) > 0 {
		l.warmUp(ctx, p)
	}
	for _, w := range l.workloads {
		l.progress(w.name())
		o := outcome{workload: w, samples: map[systemName][]sample{}, notes: map[systemName]string{}}
		l.runWorkload(ctx, p, &o)
		results.Add(o.results(l.clusters))
	}
	return results
}

// warmUp acquires keys on every system. It ignores errors, which the measurements will report.
func (l *Load) warmUp(ctx context.Context, p Plan) {
	w := l.warmUpWorkload
	w.systems = installed(l.clusters, w.systems)
	l.progress("warm up")
	for _, sys := range w.systems {
		once := Plan{Window: p.WarmUp}
		if sys.name == zooKeeper {
			once.Window = p.JVMWarmUp
		}
		if newCall, err := sys.prepare(ctx); err == nil {
			_, _ = l.measure(ctx, once, w, sys, newCall())
		}
	}
	// Closing ZooKeeper's sessions deletes the keys that they created. Otherwise, its longer warm-up would leave
	// it with more data than the other systems, and so with larger snapshots.
	_ = l.opened.close()
}

// outcome collects the samples of a workload.
type outcome struct {
	workload workload
	samples  map[systemName][]sample
	// notes say why a system has no samples, or fewer.
	notes  map[systemName]string
	faults []string
}

// fail records an error and excludes the system from the remaining rounds.
func (o *outcome) fail(s systemName, err error) {
	o.notes[s] = "failed"
	o.faults = append(o.faults, fmt.Sprintf("%s, %s: %v", o.workload.name(), s, err))
}

// runWorkload measures the systems in turn in each round, so that other load affects them alike.
func (l *Load) runWorkload(ctx context.Context, p Plan, o *outcome) {
	prepared := map[systemName]callFactory{}
	for _, sys := range o.workload.systems {
		newCall, err := sys.prepare(ctx)
		if err != nil {
			o.fail(sys.name, err)
			continue
		}
		prepared[sys.name] = newCall
	}

	for range p.Rounds {
		for _, sys := range o.workload.systems {
			newCall := prepared[sys.name]
			hasFailed := o.notes[sys.name] != ""
			if newCall == nil || hasFailed {
				continue
			}
			s, err := l.measure(ctx, p, o.workload, sys, newCall())
			if err != nil {
				o.fail(sys.name, err)
				continue
			}
			o.samples[sys.name] = append(o.samples[sys.name], s)
		}
	}

	for _, sys := range o.workload.systems {
		o.countFailures(sys.name)
		l.progress(fmt.Sprintf("    %-30s %10.0f/s   p50 %7.2f ms   p99 %7.2f ms %s", sys.name,
			median(o.samples[sys.name], rate), median(o.samples[sys.name], p50), median(o.samples[sys.name], p99),
			o.notes[sys.name]))
	}
}

func median(samples []sample, value func(sample) float64) float64 {
	return measure.Median(values(samples, value))
}

func values(samples []sample, value func(sample) float64) []float64 {
	var all []float64
	for _, s := range samples {
		all = append(all, value(s))
	}
	return all
}

// measure takes one sample of one system.
func (l *Load) measure(ctx context.Context, p Plan, w workload, sys system, call measure.Call) (sample, error) {
	cluster := l.clusters.of(sys.name)
	leader, err := cluster.AwaitLeader(ctx)
	if err != nil {
		return sample{}, err
	}
	m := &meter{cluster: cluster, leader: leader}
	load := measure.Load{
		Clients: w.clients,
		Warm:    p.Warm,
		Window:  p.Window,
		Units:   sys.units, // the operations in one call
		End:     w.end,     // what happens to the calls in progress when the window ends
		Pause:   w.pause,
		AtEdge:  m.read, // reads the processes' resource usage at the start and the end of the window
	}
	if sys.clients > 0 {
		load.Clients = sys.clients
	}

	result, err := load.Run(ctx, call)
	if err != nil {
		return sample{}, err
	}
	// With LetFinish, the window stays open until a call has returned. So if no operation was counted, the calls have
	// failed, and were not merely slow.
	if result.Units == 0 && w.end == measure.LetFinish {
		return sample{}, errors.Join(errors.New("no call succeeded"), result.FirstFailure)
	}

	s := sample{Result: result}
	m.addTo(&s)
	// If syncs are artificially delayed, verify that the system's writes were subject to the delay.
	if m.err == nil && w.delays.Sync > 0 {
		return s, s.checkSyncs(load.Clients)
	}
	return s, m.err
}

// countFailures adds an error message to the report if any of the system's calls failed.
func (o *outcome) countFailures(s systemName) {
	failures := 0
	var first error
	for _, one := range o.samples[s] {
		failures += one.Failures
		if first == nil {
			first = one.FirstFailure
		}
	}
	if failures > 0 {
		o.faults = append(o.faults,
			fmt.Sprintf("%s, %s: %d calls failed, the first: %v", o.workload.name(), s, failures, first))
	}
}

// results returns the report rows.
func (o *outcome) results(clusters Clusters) Results {
	results := Results{Faults: o.faults}
	for _, plan := range o.workload.rows {
		results.Rows = append(results.Rows, o.row(plan, clusters))
	}
	for _, plan := range o.workload.resourceRows {
		row := o.row(plan, clusters)
		// The kernel counts CPU time in steps that are too coarse for one round. So show a single figure, computed from
		// the sum of all rounds.
		for column, source := range plan.columns {
			if samples := o.samples[source]; len(samples) > 0 {
				row.Figures[column] = []float64{plan.value(sum(samples))}
			}
		}
		results.Costs = append(results.Costs, row)
	}
	return results
}

// row builds a row with one figure for each round in each column.
func (o *outcome) row(plan rowPlan, clusters Clusters) report.Row {
	row := report.Row{
		Section: plan.section,
		Work:    plan.work,
		Unit:    plan.unit,
		Figures: map[report.System][]float64{},
		Notes:   map[report.System]string{},
	}
	for _, column := range slices.Sorted(maps.Keys(plan.columns)) {
		source := plan.columns[column]
		row.Figures[column] = values(o.samples[source], plan.value)
		row.Notes[column] = o.notes[source]
		if clusters.of(source) == nil {
			row.Notes[column] = NotInstalled
		}
	}
	return row
}
