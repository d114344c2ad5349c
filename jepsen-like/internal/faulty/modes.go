package faulty

import (
	"fmt"
	"strings"

	"github.com/leasenode/leasenode/api"
	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/jepsen-like/internal/driftclock"
	"github.com/leasenode/leasenode/node"
)

// Mode is a deliberate bug.
type Mode struct {
	Name string
	// Text describes the bug.
	Text string
	// apply installs it.
	apply func(*node.Deps)
}

// The names of the modes.
const (
	StaleReads      = "stale-reads"
	ConstantEpoch   = "constant-epoch"
	RenewsForAnyone = "renews-for-anyone"
	FastClock       = "fast-clock"
	DropsEntry      = "drops-entry"
	DropsUnnoticed  = "drops-entry-unnoticed"
	EarlyAck        = "early-ack"
	ForgetsRequests = "forgets-requests"
	FloorBack       = "floor-back"
	DoubleGrant     = "double-grant"
	LosesEvents     = "loses-events"
	RepeatsEvents   = "repeats-events"
)

// fastRate is a drift far beyond any holder's margin.
const fastRate = 0.5

// How many times a watch reports an affected change.
const (
	omitted    = 0
	duplicated = 2
)

// Modes returns all modes.
func Modes() []Mode {
	return []Mode{
		{StaleReads, "serves linearizable reads from local state, even as a follower", wrap(newStaleReads)},
		{ConstantEpoch, "reports every grant as epoch 1", wrap(newConstantEpoch)},
		{RenewsForAnyone, "renews a lease for any owner and epoch", wrap(newRenewsForAnyone)},
		{FastClock, "runs its clock 50% fast", func(p *node.Deps) {
			clock := driftclock.New(p.Clock)
			_ = clock.Set(faults.ClockState{Rate: fastRate}) // a positive rate is always valid
			p.Clock = clock
		}},
		{DropsEntry, "occasionally skips a log entry as a follower", dropEntries},
		{DropsUnnoticed, "skips log entries and hides its state digest", func(p *node.Deps) {
			dropEntries(p)
			wrap(newHideDigests)(p)
		}},
		{EarlyAck, "acknowledges an acquire before it is committed", wrap(newEarlyAck)},
		{ForgetsRequests, "treats a retried acquire as a new grant", wrap(newForgetsRequests)},
		{FloorBack, "resets the forgotten floor after a later grant", wrap(newFloorBack)},
		{DoubleGrant, "occasionally grants a held key", wrap(newDoubleGrant)},
		{LosesEvents, "occasionally drops a watch event", wrap(newEvents(omitted))},
		{RepeatsEvents, "occasionally duplicates a watch event", wrap(newEvents(duplicated))},
	}
}

// Break injects the named bug into deps.
func Break(deps *node.Deps, name string) error {
	var names []string
	for _, mode := range Modes() {
		if mode.Name == name {
			mode.apply(deps)
			return nil
		}
		names = append(names, mode.Name)
	}
	return fmt.Errorf("unknown bug %q: want one of %s", name, strings.Join(names, ", "))
}

// honest holds the correct dependencies that a bug wraps.
type honest struct {
	api.Consensus
	state api.State
}

// wrap returns a function that installs a bug between a node's API and its consensus and state.
func wrap(broken func(honest) (api.Consensus, api.State)) func(*node.Deps) {
	return func(p *node.Deps) {
		p.Wrap = func(c api.Consensus, s api.State) (api.Consensus, api.State) { return broken(honest{c, s}) }
	}
}
