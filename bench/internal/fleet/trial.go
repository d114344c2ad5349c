package fleet

import (
	"context"
	"errors"
	"fmt"
	"os"
	"runtime/debug"
	"strings"
	"sync"
	"time"

	"github.com/leasenode/leasenode/bench/internal/sut"
	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// result is the outcome of a trial.
type result struct {
	scenario        scenario
	system, version string
	// err is why the trial did not complete its scenario.
	err   error
	notes []string // whole sentences
	// fillTime is how long it took to acquire all leases, or 0 if that never happened.
	fillTime time.Duration
	// samples cover the whole trial; window is the measured part of them.
	samples, window series
	// recovery is the time from the end of an outage until all leases were held.
	recovery time.Duration
	lag      lag
}

// trial runs one scenario on one system. It reads its settings from the embedded Suite, and fills in the embedded
// result.
type trial struct {
	*Suite
	result
	cluster *sut.Cluster
	fleet   fleet    // the holders, which generate the load
	monitor *monitor // samples the resource usage and the fleet's counters
	// writers limits the concurrent writes to etcd.
	writers chan struct{}
}

func (t *trial) name() string { return t.scenario.name + "." + t.system }

// note adds a remark to the report, and prints it.
func (t *trial) note(format string, args ...any) {
	text := fmt.Sprintf(format, args...)
	t.notes = append(t.notes, text)
	fmt.Fprintf(t.Progress, "%s: %s\n", t.name(), text)
}

// run starts the cluster and the holders (t.fleet.owners), runs the scenario, and stops them.
func (t *trial) run(ctx context.Context) error {
	debug.FreeOSMemory() // the garbage of the previous trial is not this one's cost
	dir, err := os.MkdirTemp(t.Dir, t.name()+"-")
	if err != nil {
		return err
	}
	if !t.Keep {
		defer func() { _ = os.RemoveAll(dir) }()
	}

	if t.system == leasenode {
		t.cluster, err = sut.StartLeasenode(ctx, sut.Home{Dir: dir}, sut.Leasenode{Binary: t.Leasenode})
	} else {
		t.writers = make(chan struct{}, t.etcdWriters)
		t.cluster, err = sut.StartEtcd(ctx, sut.Home{Dir: dir})
	}
	if err != nil {
		return err
	}
	defer func() { _ = t.cluster.Close() }()

	t.version = versionOf(t.cluster)
	t.fleet.prefix = "tenant/"
	for i := range t.holders {
		o, err := t.newOwner(fmt.Sprint("o", i))
		if err != nil {
			return err
		}
		defer func() { _ = o.Close() }()
		t.fleet.owners = append(t.fleet.owners, o)
	}
	t.fleet.offered.Store(max(1, int64(float64(t.scenario.leases)*t.leaseScale)))
	t.monitor = newMonitor(t.cluster, &t.fleet)

	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	wg.Go(func() { t.fleet.run(ctx, t.callers) })
	wg.Go(func() { t.monitor.sampleLoop(ctx) })
	wg.Go(func() { t.monitor.progressLoop(ctx, t.Progress, t.name()) })
	var meter lagMeter
	wg.Go(func() { meter.measureLoop(ctx) })
	err = t.measure(ctx)
	t.lag = meter.take(libraryTiming(t.ttl))
	return errors.Join(err, t.cluster.Exited())
}

func versionOf(c *sut.Cluster) string {
	return c.Name() + " " + strings.TrimPrefix(c.Version(), "leasenode ")
}

// measure prepares the scenario, observes it, and stores the samples in t.samples and t.window. The window
// normally begins after the preparation. If that fails, the window covers the failed preparation instead.
func (t *trial) measure(ctx context.Context) error {
	windowStart := 0 // an index into the samples
	defer func() {
		t.samples = t.monitor.sample()
		t.window = t.samples[windowStart:]
	}()
	if err := t.scenario.prepare(t, ctx); err != nil {
		return err
	}
	window := t.scenario.window
	if t.system != leasenode {
		window = min(window, etcdWindow)
	}
	window = t.scaled(window)
	windowStart = len(t.monitor.sample()) - 1 // sample() takes a new sample, and returns all so far
	return t.scenario.observe(t, ctx, window)
}

// await reports whether done became true within the timeout.
func await(ctx context.Context, timeout time.Duration, done func() bool) bool {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for !done() {
		if !wakeup.Sleep(ctx, pollInterval) {
			return done()
		}
	}
	return true
}
