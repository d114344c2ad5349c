// Package peers compares leasenode with etcd, and with ZooKeeper if it is installed.
//
// Each system runs as three processes on loopback with default settings and fsync enabled. This
// process generates the load. Measurements are interleaved, so that other load on the machine
// affects all systems alike. Goals apply only to ratios, because absolute figures depend on the
// machine.
//
// Start reading at package workloads.
package peers

import (
	"errors"
	"flag"
	"fmt"
	"strings"
	"time"

	"github.com/leasenode/leasenode/bench/internal/plan"
	"github.com/leasenode/leasenode/bench/internal/suite"
)

// Suite is "bench peers".
type Suite struct {
	suite.Options
	quick bool
	total time.Duration
	// leases is the number of leases in the memory phase; 0 uses the plan's.
	leases int
	// kills limits the leader kills per system; 0 uses the plan's limit.
	kills int
	// only lists the phases to run, separated by commas.
	only string
	// cells selects workloads by a substring of their name.
	cells string
}

// The phases of a run.
const (
	phaseLoad     = "load"
	phaseFailover = "failover"
	phaseMemory   = "memory"
	// phaseTLS uses the time budget of phaseLoad, so it runs alone.
	phaseTLS = "tls"
)

// Flags implements [suite.Suite].
func (c *Suite) Flags(flags *flag.FlagSet) {
	flags.BoolVar(&c.quick, "quick", false, fmt.Sprintf("run for %v instead of %v, with less precision and fewer leases", plan.Quick, plan.Full))
	flags.DurationVar(&c.total, "time", 0, "time limit for the run")
	flags.IntVar(&c.leases, "leases", 0, "number of leases in the memory phase (default depends on --time)")
	flags.IntVar(&c.kills, "kills", 0, "maximum leader kills per system (default depends on --time)")
	flags.StringVar(&c.only, "only", "load,failover,memory", "phases to run: a comma-separated list of load, failover and memory, or tls alone")
	flags.StringVar(&c.cells, "cells", "", "run only workloads whose name contains this text, such as 'acquire, 128'")
}

// Validate implements [suite.Suite].
func (c *Suite) Validate() error {
	if c.quick && c.total != 0 {
		return errors.New("--quick and --time are mutually exclusive")
	}
	if c.total == 0 {
		c.total = plan.Full
		if c.quick {
			c.total = plan.Quick
		}
	}
	for phase := range strings.SplitSeq(c.only, ",") {
		if phase != phaseLoad && phase != phaseFailover && phase != phaseMemory && c.only != phaseTLS {
			return fmt.Errorf("--only: invalid phase %q: use a list of %s, %s and %s, or %s alone", phase, phaseLoad, phaseFailover, phaseMemory, phaseTLS)
		}
	}
	if c.leases < 0 || c.kills < 0 {
		return fmt.Errorf("--leases (%d) and --kills (%d) must not be negative", c.leases, c.kills)
	}
	return nil
}
