package peers

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"time"

	"github.com/leasenode/leasenode/bench/internal/client"
	"github.com/leasenode/leasenode/bench/internal/measure"
	"github.com/leasenode/leasenode/bench/internal/proc"
	"github.com/leasenode/leasenode/bench/internal/report"
	"github.com/leasenode/leasenode/bench/internal/slow"
	"github.com/leasenode/leasenode/bench/internal/suite"
	"github.com/leasenode/leasenode/bench/internal/workloads"
)

// This file runs the phases of "bench peers". Each phase starts new clusters, has package workloads measure them,
// and stops them. The results are rows with throughput and latency (Rows), rows with resource usage (Costs and
// Rest), and the messages of errors (Faults).

var errTimeLimit = errors.New("time limit exceeded")

// benchmark is a run in progress.
type benchmark struct {
	config *Suite
	began  time.Time
	// clusters numbers the cluster directories.
	clusters int
	versions map[string]string // by system
	results  workloads.Results
}

// Run implements [suite.Suite].
func (c *Suite) Run(ctx context.Context, o suite.Options) (*report.Report, error) {
	c.Options = o
	b := &benchmark{config: c, began: time.Now(), versions: map[string]string{}}
	limited, cancel := context.WithTimeoutCause(ctx, timeLimit, errTimeLimit)
	defer cancel()
	timings, err := b.probe(limited)
	if err != nil {
		return nil, err
	}

	phases := []struct {
		name string
		run  func(context.Context) error
	}{
		{phaseLoad, b.load},
		{phaseWide, b.wide},
		{phaseLarge, b.large},
		{phaseDisk, b.disk},
		{phaseNetwork, b.network},
		{phaseTLS, b.tls},
		{phaseFailover, b.failover},
		{phaseRest, b.rest},
	}
	for _, phase := range phases {
		if !slices.Contains(c.only, phase.name) {
			continue
		}
		err := phase.run(limited)
		switch {
		case ctx.Err() != nil:
			return nil, ctx.Err()
		case err != nil && len(b.results.Rows) == 0: // there is nothing to report yet
			return nil, err
		case err != nil: // keep the results so far, and list the error in the report
			b.results.Faults = append(b.results.Faults,
				fmt.Sprintf("%s phase: %v", phase.name, errors.Join(context.Cause(limited), err)))
		}
	}

	for _, fault := range b.results.Faults {
		err = errors.Join(err, errors.New(fault))
	}
	document := report.Document{
		Facts:   append(timings, b.facts()...),
		Results: b.results.Rows,
		Costs:   b.results.Costs,
		Rest:    b.results.Rest,
		Faults:  b.results.Faults,
	}
	return document.Report(), err
}

// probe measures how long a sync takes on this machine, for the report's description of the setup. The disk and
// network phases add artificial delays. If either is selected, probe also measures with those delays, and fails if
// this machine cannot add them.
func (b *benchmark) probe(ctx context.Context) ([]report.Fact, error) {
	const samples = 200
	syncs, err := proc.SyncTimes(b.config.Dir, samples)
	if err != nil {
		return nil, err
	}
	facts := []report.Fact{timing("fdatasync of 4 KiB", syncs)}
	if !slices.Contains(b.config.only, phaseDisk) && !slices.Contains(b.config.only, phaseNetwork) {
		return facts, nil
	}
	delayed, err := slow.Probe(ctx, b.config.Dir, slow.Delays{Sync: syncDelay, RoundTrip: roundTripDelay})
	if err != nil {
		return nil, fmt.Errorf("%w; to skip the rows with added delays, use --only %s,%s", err, phaseLoad, phaseFailover)
	}
	return append(facts,
		timing(fmt.Sprintf("fdatasync with %v added", syncDelay), delayed.Syncs),
		timing(fmt.Sprintf("round trip with %v added", roundTripDelay), delayed.RoundTrips),
	), nil
}

func timing(name string, times []time.Duration) report.Fact {
	return report.Fact{
		Name: name,
		Text: fmt.Sprintf("p50 %v, p99 %v before the run",
			measure.Quantile(times, 0.5).Round(time.Microsecond), measure.Quantile(times, 0.99).Round(time.Microsecond)),
	}
}

// progress prints a line with the elapsed time.
func (b *benchmark) progress(line string) {
	_, _ = fmt.Fprintf(b.config.Progress, "%4.0f s  %s\n", time.Since(b.began).Seconds(), line)
}

// load puts load on all systems.
func (b *benchmark) load(ctx context.Context) error {
	return b.putLoad(ctx, setup{systems: everySystem}, workloads.NewLoad)
}

// wide reads, watches, and sends requests through a follower.
func (b *benchmark) wide(ctx context.Context) error {
	return b.putLoad(ctx, setup{systems: everySystem}, workloads.NewWideLoad)
}

// large measures fresh clusters after filling them with keys.
func (b *benchmark) large(ctx context.Context) (err error) {
	clusters, stop, err := b.start(ctx, setup{systems: everySystem})
	defer func() { err = errors.Join(err, stop()) }()
	if err != nil {
		return err
	}
	results, err := workloads.Large(ctx, clusters, b.config.plan, b.progress)
	b.results.Add(results)
	return err
}

// disk puts load on all systems with slow syncs.
func (b *benchmark) disk(ctx context.Context) error {
	return b.putDelayedLoad(ctx, slow.Delays{Sync: syncDelay})
}

// network puts load on all systems with slow syncs and links.
func (b *benchmark) network(ctx context.Context) error {
	return b.putDelayedLoad(ctx, slow.Delays{Sync: syncDelay, RoundTrip: roundTripDelay})
}

func (b *benchmark) putDelayedLoad(ctx context.Context, delays slow.Delays) error {
	return b.putLoad(ctx, setup{everySystem, delays},
		func(clusters workloads.Clusters, progress workloads.Progress) *workloads.Load {
			return workloads.NewDelayedLoad(clusters, delays, progress)
		})
}

// tls puts load on etcd and leasenode, with TLS and without.
func (b *benchmark) tls(ctx context.Context) error {
	return b.putLoad(ctx, setup{systems: withTLS}, workloads.NewTLSLoad)
}

// putLoad starts clusters, runs the workloads of newLoad on them, and stops them.
func (b *benchmark) putLoad(
	ctx context.Context,
	s setup,
	newLoad func(workloads.Clusters, workloads.Progress) *workloads.Load,
) (err error) {
	clusters, stop, err := b.start(ctx, s)
	defer func() { err = errors.Join(err, stop()) }()
	if err != nil {
		return err
	}
	load := newLoad(clusters, b.progress)
	defer func() { err = errors.Join(err, load.Close()) }()
	b.results.Add(load.Run(ctx, b.config.plan))
	return nil
}

// failover kills leaders of fresh clusters.
func (b *benchmark) failover(ctx context.Context) (err error) {
	clusters, stop, err := b.start(ctx, setup{systems: mainSystems})
	defer func() { err = errors.Join(err, stop()) }()
	if err != nil {
		return err
	}
	b.progress("failover")
	b.results.Add(workloads.Failover(ctx, workloads.Targets(clusters), b.config.plan.Kills, b.progress))
	return nil
}

// rest holds a few idle locks, and then fleets of them.
func (b *benchmark) rest(ctx context.Context) error {
	plan := b.config.plan.Rest
	err := b.atRest(ctx, everySystem, func(clusters workloads.Clusters) workloads.Results {
		return workloads.Rest(ctx, clusters, plan)
	})
	for _, count := range plan.Fleets {
		err = errors.Join(err, b.atRest(ctx, onlyTLS, func(clusters workloads.Clusters) workloads.Results {
			return workloads.RestFleets(ctx, clusters, count, plan)
		}))
	}
	return err
}

// atRest measures fresh clusters.
func (b *benchmark) atRest(ctx context.Context, systems systemSet, measure func(workloads.Clusters) workloads.Results) (err error) {
	clusters, stop, err := b.start(ctx, setup{systems: systems})
	defer func() { err = errors.Join(err, stop()) }()
	if err != nil {
		return err
	}
	b.progress("at rest")
	b.results.Add(measure(clusters))
	return nil
}

// facts describes the run and its environment.
func (b *benchmark) facts() (facts []report.Fact) {
	for _, system := range []string{"leasenode", "etcd", "ZooKeeper"} {
		if version := b.versions[system]; version != "" {
			facts = append(facts, report.Fact{Name: system, Text: version})
		}
	}
	facts = append(facts,
		report.Fact{Name: "Go", Text: runtime.Version() + " (leasenode, etcd and the load generator)"},
		report.Fact{
			Name: "processes",
			Text: "three per system on loopback, with default settings and fsync enabled, plus the load generator",
		},
		report.Fact{
			Name: "clients",
			Text: fmt.Sprintf(
				"callers share up to %d etcd clients (connected to every member) or leasenode clients (using "+
					"the leader), or up to %d ZooKeeper sessions (spread over the members, "+
					"the first on the leader); waiters share up to 64 clients", client.Connections, client.MaxSessions),
		},
	)
	keys := report.Fact{Name: "keys", Text: "a common prefix, and a hash of 32 hexadecimal digits"}
	if b.config.orderedKeys {
		keys.Text = "a common prefix, and a counter; a hash in failover, at rest and in the handoffs"
	}
	p := b.config.plan
	return append(facts, keys, report.Fact{
		Name: "measurements",
		Text: fmt.Sprintf("%d interleaved rounds of %v after %v of warm-up; at rest, %d simultaneous rounds of %v",
			p.Rounds, p.Window, p.Warm, p.Rest.Rounds, p.Rest.Window.Round(100*time.Millisecond)),
	})
}
