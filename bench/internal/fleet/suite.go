// Package fleet measures how many replicas get through the loss of a node and what it costs to keep many leases
// alive, next to etcd, and how leasenode behaves beyond its capacity and after an outage.
//
// A trial runs one scenario on a new cluster of three processes with default settings. The holders
// run in this process. A search instead grows a fleet of replicas, each with its own TLS
// connections, until a failure fences one. Both are void if this process was short of CPU.
//
// Start reading at scenario.go, which lists the trials, target.go and search.go.
package fleet

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/leasenode/leasenode/bench/internal/report"
	"github.com/leasenode/leasenode/bench/internal/suite"
)

// The systems.
const (
	leasenode     = "leasenode"
	etcdPerKey    = "etcd-per-key"
	etcdPerHolder = "etcd-per-holder"
)

// Suite is "bench fleet".
type Suite struct {
	suite.Options
	scenarios, systems            []string
	holders, callers, etcdWriters int
	ttl, fillTimeout              time.Duration
	leaseScale, timeScale         float64
	// These apply to searches.
	nodeCores     float64
	firstReplicas int
	searchTimeout time.Duration
}

// scaled applies --time-scale to d.
func (c *Suite) scaled(d time.Duration) time.Duration { return time.Duration(float64(d) * c.timeScale) }

// Run implements [suite.Suite].
func (c *Suite) Run(ctx context.Context, o suite.Options) (*report.Report, error) {
	c.Options = o
	var fs unix.Statfs_t
	if err := unix.Statfs(c.Dir, &fs); err == nil && fs.Type == unix.TMPFS_MAGIC {
		return nil, errors.New("--dir is on tmpfs, where writes are not counted: use a disk")
	}

	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	wg.Go(func() { collectLoop(ctx) })
	return c.report(searchAll(ctx, c), measureAll(ctx, c))
}

func (c *Suite) selected(scenario, system string) bool {
	return slices.Contains(c.scenarios, scenario) && slices.Contains(c.systems, system)
}

// measureAll runs a trial for each selected scenario on each selected system.
func measureAll(ctx context.Context, c *Suite) results {
	var all results
	for _, s := range scenarios() {
		for _, system := range s.systems {
			if ctx.Err() != nil || !c.selected(s.name, system) {
				continue
			}
			t := trial{Suite: c, scenario: s, system: system}
			t.err = t.run(ctx)
			one := results{t.result}
			fmt.Fprintln(c.Progress, resourceTable(one)+leaseTable(one)+notes(one))
			all = append(all, t.result)
		}
	}
	return all
}

// Flags implements [suite.Suite].
func (c *Suite) Flags(flags *flag.FlagSet) {
	c.systems = []string{leasenode, etcdPerKey, etcdPerHolder}
	c.scenarios = []string{libraries, proxies}
	for _, s := range scenarios() {
		c.scenarios = append(c.scenarios, s.name)
	}
	suite.SubsetFlag(flags, "scenarios", &c.scenarios)
	suite.SubsetFlag(flags, "systems", &c.systems)
	flags.IntVar(&c.holders, "holders", 100, "the number of holders, each with its own client")
	flags.IntVar(&c.callers, "callers", 1000, "the limit on concurrent acquires, including those that wait to retry")
	flags.IntVar(&c.etcdWriters, "etcd-writers", 32,
		"the limit on concurrent writes to etcd, whose keepalives wait for them")
	flags.DurationVar(&c.ttl, "ttl", 10*time.Second, "the TTL, in whole seconds, except in proxies")
	flags.DurationVar(&c.fillTimeout, "fill-timeout", 15*time.Minute,
		"the time limit for acquiring the leases or finding the capacity; a quarter of it for etcd")
	flags.Float64Var(&c.leaseScale, "lease-scale", 1, "multiply the numbers of leases by this")
	flags.Float64Var(&c.timeScale, "time-scale", 1,
		"multiply the warm-up and the measured windows by this; the outage always lasts 1.5 TTLs")
	flags.Float64Var(&c.nodeCores, "node-cores", 0.2,
		"the CPU limit of each node in libraries and proxies, which needs root; 0 for none")
	flags.IntVar(&c.firstReplicas, "replicas", 0,
		"the size of the first fleet in libraries and proxies; 0 estimates it from --node-cores")
	flags.DurationVar(&c.searchTimeout, "search-timeout", 3*time.Minute,
		"the time after which libraries and proxies try no further fleet on a system")
}

// Validate implements [suite.Suite].
func (c *Suite) Validate() error {
	badCount := c.holders <= 0 || c.callers <= 0 || c.etcdWriters <= 0
	badScale := c.leaseScale <= 0 || c.timeScale <= 0
	if badCount || badScale || c.fillTimeout <= 0 {
		return errors.New(
			"--holders, --callers, --etcd-writers, --fill-timeout, --lease-scale and --time-scale must be positive")
	}
	if c.nodeCores < 0 || c.firstReplicas < 0 {
		return errors.New("--node-cores and --replicas must not be negative")
	}
	return suite.ValidateTTL(c.ttl)
}
