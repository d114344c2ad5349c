// Package peers compares leasenode with etcd, and with ZooKeeper if it is installed.
//
// Each system runs as three processes on loopback with default settings and fsync enabled. This
// process generates the load. Measurements are interleaved, so that other load on the machine
// affects all systems alike.
//
// Start reading at package workloads.
package peers

import (
	"flag"
	"time"

	"github.com/leasenode/leasenode/bench/internal/client"
	"github.com/leasenode/leasenode/bench/internal/suite"
	"github.com/leasenode/leasenode/bench/internal/workloads"
)

// Suite is "bench peers".
type Suite struct {
	suite.Options
	quick       bool
	orderedKeys bool
	plan        workloads.Plan
	// only lists the phases to run.
	only []string
}

// The phases of a run.
const (
	phaseLoad     = "load"
	phaseWide     = "wide"
	phaseLarge    = "large"
	phaseDisk     = "disk"
	phaseNetwork  = "network"
	phaseTLS      = "tls"
	phaseFailover = "failover"
	phaseRest     = "rest"
)

// The added delays resemble a cloud disk, and the network between availability zones.
const (
	syncDelay      = 2 * time.Millisecond
	roundTripDelay = time.Millisecond
)

// timeLimit ends a run in which a system hangs.
const timeLimit = 30 * time.Minute

// Flags implements [suite.Suite].
func (c *Suite) Flags(flags *flag.FlagSet) {
	flags.BoolVar(&c.quick, "quick", false, "use shorter rounds, fewer keys and fewer leader kills")
	flags.BoolVar(&c.orderedKeys, "ordered-keys", false, "count the keys up, instead of hashing them")
	c.only = []string{phaseLoad, phaseWide, phaseLarge, phaseDisk, phaseNetwork, phaseTLS, phaseFailover, phaseRest}
	suite.SubsetFlag(flags, "only", &c.only)
}

// Validate implements [suite.Suite]. It rejects nothing, and only chooses the length of the run.
func (c *Suite) Validate() error {
	const ms = time.Millisecond
	// A round at rest has a whole number of renewals. A holder's first renewal opens its session.
	const renewal = client.LockTTL / 3
	rest := workloads.RestPlan{Spread: renewal, Settle: 2 * renewal, Rounds: 3, Window: 3 * renewal}
	// Over 30 s, so that the clients' lookups of the members are spread over all rounds.
	rest.Fleets, rest.FleetSpread = []int{200, 1000}, 9*renewal
	c.plan = workloads.Plan{
		Rounds:    5,
		WarmUp:    750 * ms,         // once per system
		JVMWarmUp: 12 * time.Second, // the same for ZooKeeper
		Warm:      200 * ms,         // before each measurement
		Window:    2 * time.Second,  // each measurement
		Kills:     20,               // of the leader
		LargeKeys: 200_000,
		Rest:      rest,
	}
	if c.quick {
		rest.Window, rest.Fleets, rest.FleetSpread = renewal, []int{50}, renewal
		c.plan = workloads.Plan{
			Rounds:    5,
			WarmUp:    100 * ms,
			JVMWarmUp: 1500 * ms,
			Warm:      25 * ms,
			Window:    250 * ms,
			Kills:     3,
			LargeKeys: 20_000,
			Rest:      rest,
		}
	}
	return nil
}
