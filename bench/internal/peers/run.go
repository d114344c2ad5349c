package peers

import (
	"context"
	"errors"
	"fmt"
	"os"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/leasenode/leasenode/bench/internal/client"
	"github.com/leasenode/leasenode/bench/internal/measure"
	"github.com/leasenode/leasenode/bench/internal/plan"
	"github.com/leasenode/leasenode/bench/internal/proc"
	"github.com/leasenode/leasenode/bench/internal/report"
	"github.com/leasenode/leasenode/bench/internal/suite"
	"github.com/leasenode/leasenode/bench/internal/sut"
	"github.com/leasenode/leasenode/bench/internal/workloads"
)

var errTimeLimit = errors.New("time limit exceeded")

// benchmark is a run in progress.
type benchmark struct {
	config *Suite
	began  time.Time
	// clusters numbers the cluster directories.
	clusters int
	versions map[string]string
	plan     plan.Plan
	results  workloads.Results
}

// Run implements [suite.Suite].
func (c *Suite) Run(ctx context.Context, o suite.Options) (*report.Report, error) {
	c.Options = o
	b := &benchmark{config: c, began: time.Now(), versions: map[string]string{}}
	limited, cancel := context.WithTimeoutCause(ctx, c.total, errTimeLimit)
	defer cancel()
	syncTimes, err := proc.SyncTimes(c.Dir, 200)
	if err != nil {
		return nil, err
	}
	for _, phase := range []struct {
		name string
		run  func(context.Context) error
	}{{phaseLoad, b.load}, {phaseFailover, b.failover}, {phaseMemory, b.memory}, {phaseTLS, b.tls}} {
		if !slices.Contains(strings.Split(c.only, ","), phase.name) {
			continue
		}
		if err := phase.run(limited); err != nil && limited.Err() == nil {
			return nil, err
		}
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}
	}
	document := report.Document{
		Facts: b.facts(syncTimes),
		Goals: b.results.Goals, Costs: b.results.Costs, Faults: b.results.Faults,
	}
	return document.Report(), nil
}

// progress prints a line with the elapsed time.
func (b *benchmark) progress(line string) {
	_, _ = fmt.Fprintf(b.config.Progress, "%4.0f s of %.0f  %s\n", time.Since(b.began).Seconds(), b.config.total.Seconds(), line)
}

// load puts load on all systems.
func (b *benchmark) load(ctx context.Context) error {
	return b.putLoad(ctx, everySystem, workloads.NewLoad)
}

// tls puts load on etcd and leasenode, with TLS and without.
func (b *benchmark) tls(ctx context.Context) error {
	return b.putLoad(ctx, withTLS, workloads.NewTLSLoad)
}

func (b *benchmark) putLoad(ctx context.Context, f systemSet, newLoad func(workloads.Clusters, workloads.Progress) *workloads.Load) (err error) {
	clusters, stop, err := b.start(ctx, f)
	defer func() { err = errors.Join(err, stop()) }()
	if err != nil {
		return err
	}
	load := newLoad(clusters, b.progress)
	defer func() { err = errors.Join(err, load.Close()) }()
	load.Keep(func(name string) bool { return strings.Contains(name, b.config.cells) })
	if b.plan, err = plan.New(b.config.total, load.Measurements()); err != nil {
		return err
	}
	b.progress(fmt.Sprintf("%d rounds of %v, each after a warm-up of %v", b.plan.Rounds, b.plan.Window, b.plan.Warm))
	b.results.Add(load.Run(ctx, b.plan))
	return nil
}

// planned returns the plan, even if the load phase was skipped.
func (b *benchmark) planned() (plan.Plan, error) {
	if b.plan.Total != 0 {
		return b.plan, nil
	}
	return plan.New(b.config.total, 1)
}

// failover kills leaders of fresh clusters.
func (b *benchmark) failover(ctx context.Context) (err error) {
	p, err := b.planned()
	if err != nil {
		return err
	}
	clusters, stop, err := b.start(ctx, mainSystems)
	defer func() { err = errors.Join(err, stop()) }()
	if err != nil {
		b.results.Add(workloads.Failover(ctx, nil, workloads.KillPlan{}, b.progress))
		return err
	}
	kills := workloads.KillPlan{Max: p.MaxKills, Until: b.began.Add(p.KillsUntil)}
	if b.config.kills > 0 {
		kills = workloads.KillPlan{Max: b.config.kills, Until: b.began.Add(p.Total)}
	}
	b.progress("failover")
	b.results.Add(workloads.Failover(ctx, workloads.Targets(clusters), kills, b.progress))
	return nil
}

// memory fills fresh clusters.
func (b *benchmark) memory(ctx context.Context) (err error) {
	p, err := b.planned()
	if err != nil {
		return err
	}
	m := workloads.MemoryPlan{Leases: p.Leases, Settle: p.Settle}
	if b.config.leases > 0 {
		m.Leases = b.config.leases
	}
	clusters, stop, err := b.start(ctx, mainSystems)
	defer func() { err = errors.Join(err, stop()) }()
	if err == nil {
		b.progress("memory")
	}
	b.results.Add(workloads.Memory(ctx, workloads.Fills(clusters), m, b.progress))
	return err
}

// systemSet selects the systems to start.
type systemSet uint8

const (
	everySystem systemSet = iota
	mainSystems           // etcd, and leasenode with the bolt log store
	withTLS               // the same, with and without TLS
)

// start starts new clusters. Call the returned function to stop them, even after an error.
func (b *benchmark) start(ctx context.Context, f systemSet) (workloads.Clusters, func() error, error) {
	b.clusters++
	home := sut.Home{Dir: fmt.Sprintf("%s/%d", b.config.Dir, b.clusters)}
	var clusters workloads.Clusters
	var started []*sut.Cluster
	stop := func() (err error) {
		for _, cluster := range started {
			err = errors.Join(err, cluster.Close())
		}
		if b.config.Keep {
			return err
		}
		return errors.Join(err, os.RemoveAll(home.Dir))
	}
	secured, err := home.WithTLS()
	if err != nil {
		return clusters, stop, err
	}
	for _, system := range []struct {
		name    string
		into    **sut.Cluster
		enabled bool
		start   func() (*sut.Cluster, error)
	}{
		{"etcd", &clusters.Etcd, true, func() (*sut.Cluster, error) { return sut.StartEtcd(ctx, home) }},
		{"leasenode", &clusters.Leasenode, true, func() (*sut.Cluster, error) { return b.startLeasenode(ctx, home, "bolt") }},
		{"leasenode, wal", &clusters.LeasenodeWAL, f == everySystem, func() (*sut.Cluster, error) { return b.startLeasenode(ctx, home, "wal") }},
		{"etcd, TLS", &clusters.EtcdTLS, f == withTLS, func() (*sut.Cluster, error) { return sut.StartEtcd(ctx, secured) }},
		{"leasenode, TLS", &clusters.LeasenodeTLS, f == withTLS, func() (*sut.Cluster, error) { return b.startLeasenode(ctx, secured, "bolt") }},
		{"ZooKeeper", &clusters.ZooKeeper, f == everySystem, func() (*sut.Cluster, error) { return sut.StartZooKeeper(ctx, home) }},
	} {
		if !system.enabled {
			continue
		}
		b.progress("start " + system.name)
		cluster, err := system.start()
		if errors.Is(err, sut.ErrNotInstalled) {
			b.versions[system.name] = workloads.NotInstalled
			b.progress("    " + err.Error())
			continue
		}
		if err != nil {
			return clusters, stop, err
		}
		*system.into = cluster
		started = append(started, cluster)
		b.versions[system.name] = cluster.Version()
	}
	return clusters, stop, nil
}

func (b *benchmark) startLeasenode(ctx context.Context, home sut.Home, logStore string) (*sut.Cluster, error) {
	return sut.StartLeasenode(ctx, home, sut.Leasenode{Binary: b.config.Leasenode, LogStore: logStore})
}

// facts describes the run and its environment.
func (b *benchmark) facts(syncTimes []time.Duration) []report.Fact {
	facts := []report.Fact{
		{Name: "fdatasync of 4 KiB", Text: fmt.Sprintf("p50 %v, p99 %v before the run",
			measure.Quantile(syncTimes, 0.5).Round(time.Microsecond), measure.Quantile(syncTimes, 0.99).Round(time.Microsecond))},
	}
	for _, system := range []string{"leasenode", "etcd", "ZooKeeper"} {
		if version := b.versions[system]; version != "" {
			facts = append(facts, report.Fact{Name: system, Text: version})
		}
	}
	facts = append(facts,
		report.Fact{Name: "Go", Text: runtime.Version() + " (leasenode, etcd and the load generator)"},
		report.Fact{Name: "processes", Text: "three per system on loopback, with default settings and fsync enabled, plus the load generator"},
		report.Fact{Name: "clients", Text: fmt.Sprintf(
			"callers share up to %d etcd clients (connected to every member) or leasenode clients (using the leader), or up to %d ZooKeeper sessions (spread over the members, the first on the leader); waiters share up to 64 clients", client.Connections, client.MaxSessions)},
	)
	if b.plan.Total != 0 {
		facts = append(facts, report.Fact{Name: "measurements", Text: fmt.Sprintf(
			"%d interleaved rounds of %v after %v of warm-up", b.plan.Rounds, b.plan.Window, b.plan.Warm)})
	}
	return facts
}
