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
	"time"

	"github.com/leasenode/leasenode/bench/internal/plan"
	"github.com/leasenode/leasenode/bench/internal/suite"
)

// Suite is "bench peers".
type Suite struct {
	suite.Options
	quick bool
	total time.Duration
	plan  plan.Plan
	// kills limits the leader kills per system; 0 uses the plan's limit.
	kills int
	// only lists the phases to run.
	only []string
	// cells selects workloads by a substring of their name.
	cells string
}

// The phases of a run.
const (
	phaseLoad     = "load"
	phaseDisk     = "disk"
	phaseNetwork  = "network"
	phaseFailover = "failover"
)

func defaultPhases() []string {
	return []string{phaseLoad, phaseDisk, phaseNetwork, phaseFailover}
}

// The added delays resemble a cloud disk, and the network between availability zones.
const (
	syncDelay      = 2 * time.Millisecond
	roundTripDelay = time.Millisecond
)

// Flags implements [suite.Suite].
func (c *Suite) Flags(flags *flag.FlagSet) {
	flags.BoolVar(&c.quick, "quick", false, fmt.Sprintf("run for %v instead of %v, with less precision", plan.Quick, plan.Full))
	flags.DurationVar(&c.total, "time", 0, "time limit, which also scales the rounds; a run of fewer phases ends sooner")
	flags.IntVar(&c.kills, "kills", 0, "maximum leader kills per system (default depends on --time)")
	c.only = defaultPhases()
	suite.SubsetFlag(flags, "only", &c.only)
	flags.StringVar(&c.cells, "cells", "", "run only workloads whose name contains this text, such as 'acquire, 128'")
}

// Validate implements [suite.Suite].
func (c *Suite) Validate() (err error) {
	if c.quick && c.total != 0 {
		return errors.New("--quick and --time are mutually exclusive")
	}
	if c.total == 0 {
		c.total = plan.Full
		if c.quick {
			c.total = plan.Quick
		}
	}
	if c.plan, err = plan.New(c.total); err != nil {
		return fmt.Errorf("--time: %w", err)
	}
	if c.kills < 0 {
		return fmt.Errorf("--kills (%d) must not be negative", c.kills)
	}
	return nil
}
