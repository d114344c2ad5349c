// Package gray compares leasenode with etcd under gray failures: slow disks, slow links, a busy
// machine and leaders that go silent.
//
// A trial applies one fault to a new cluster of three processes with default settings, while
// twenty owners hold one lease each and a client writes at a fixed rate. Each trial is a child
// process in its own network namespace, and so is each node. It needs Linux 5.19, iproute2, and
// either root or unprivileged user namespaces.
//
// Start reading at fault.go, which lists the faults and their targets.
package gray

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"strings"
	"time"

	"github.com/leasenode/leasenode/bench/internal/report"
	"github.com/leasenode/leasenode/bench/internal/suite"
)

const etcd = "etcd"

// Suite is "bench gray".
type Suite struct {
	suite.Options
	faultList               string
	faults                  []fault
	systems                 []string
	ttl, duration, interval time.Duration
	repeat, parallel        int
}

// Run implements [suite.Suite].
func (c *Suite) Run(ctx context.Context, o suite.Options) (*report.Report, error) {
	c.Options = o
	return c.report(measureAll(ctx, c))
}

// Flags implements [suite.Suite].
func (c *Suite) Flags(flags *flag.FlagSet) {
	flags.StringVar(&c.faultList, "faults", defaultFaults, "comma-separated faults; any delay can be given")
	c.systems = []string{"leasenode", etcd}
	suite.SubsetFlag(flags, "systems", &c.systems)
	flags.DurationVar(&c.ttl, "ttl", 10*time.Second, "the owners' TTL, in whole seconds")
	flags.DurationVar(&c.duration, "time", 0,
		"how long to observe each fault (default 25s or 2.5 TTLs if longer; one TTL for a failed leader, "+
			"for dropped connections and after a stall; 5m for busy)")
	flags.DurationVar(&c.interval, "interval", 0, "the time between writes (default 20ms; 2ms for leader-killed)")
	flags.IntVar(&c.repeat, "repeat", 0,
		"trials per fault and system (default 1; 5 for a failed leader or dropped connections)")
	flags.IntVar(&c.parallel, "parallel", 1,
		"concurrent trials; leader-killed always runs alone, and busy last, with all systems at once")
}

// Validate implements [suite.Suite].
func (c *Suite) Validate() error {
	switch {
	case c.parallel < 1:
		return errors.New("--parallel must be at least 1")
	case c.repeat < 0 || c.duration < 0 || c.interval < 0:
		return errors.New("--repeat, --time and --interval must not be negative")
	}
	for text := range strings.SplitSeq(c.faultList, ",") {
		f, err := parseFault(text)
		if err != nil {
			return fmt.Errorf("--faults: %w", err)
		}
		c.faults = append(c.faults, f)
	}
	return suite.ValidateTTL(c.ttl)
}
