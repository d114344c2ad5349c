// Package health decides whether a replica can serve its tenants, and what follows if it cannot. It has no locks, clocks
// or I/O. Start with [Decide].
//
// A replica has a "fault" in a dependency while its work with that dependency fails or is overdue. That alone changes
// little, because the fault may be brief, or shared by all replicas. A replica steps aside only when a peer has been
// better off for [Patience] without interruption.
//
// A fault that load could cause may follow the tenants to the next replica. For such a fault, only a minority steps
// aside, and nobody does once it seems to have followed them.
package health

import (
	"math/bits"
	"slices"
	"strings"
	"time"
)

const (
	// Interval is the time between two decisions.
	Interval = 500 * time.Millisecond
	// Overdue is how long work may wait without a success before that is a fault.
	Overdue = time.Second
	// Patience exceeds the time that all replicas take to notice and report a fault that they share. It leaves half
	// of the 15 s in which tenants must be served again, for moving them and for the load balancer.
	Patience = 5 * time.Second
	// memory is how long after a fault a replica is no better than one that still has it. If a fault strikes all replicas
	// at random, one would otherwise step aside by chance.
	memory = 10 * time.Second

	// A replica that has lost its tenants to a fault is on probation: it must work for a while before it takes any from
	// a healthy peer. The time doubles with each relapse, until the replica has worked for maxProbation.
	minProbation = 30 * time.Second
	maxProbation = 16 * time.Minute
	// readyDivisor is how much sooner such a replica is ready. Unlike tenants, requests cost nothing to move.
	readyDivisor = 10
)

// Faults is a set of dependencies. A replica with a greater value can serve less.
type Faults uint8

// The dependencies.
const (
	// Silence means that the application responds to nothing. It may only be busy, and the limit on that is the user's,
	// so this fault moves no tenant.
	Silence Faults = 1 << iota
	// Forwarding is derived from the probes of all replicas; see [view.judgeLinks].
	Forwarding
	Disk
	Store
	Application
	Cluster

	dependencies = iota

	// Work is what the application needs for a request that has reached it.
	Work = Application | Store | Disk
	// overload has the faults that load could cause, besides those of [Input.Slow].
	overload = Silence | Application
)

// Has reports whether f has any of the given faults.
func (f Faults) Has(faults Faults) bool { return f&faults != 0 }

// String lists the dependencies, the worst fault first.
func (f Faults) String() string {
	var names []string
	all := []string{"application_silent", "forwarding", "disk", "store", "application", "cluster"}
	for i, name := range slices.Backward(all) {
		if f.Has(1 << i) {
			names = append(names, name)
		}
	}
	return strings.Join(names, ",")
}

// State is the health of a replica.
type State string

// The states.
const (
	Starting   State = "starting" // its application is not listening
	Healthy    State = "healthy"
	Degraded   State = "degraded"   // it has a lasting fault, but stepping aside might not help
	Unhealthy  State = "unhealthy"  // it has stepped aside
	Recovering State = "recovering" // it works again, and is on probation
	Stopping   State = "stopping"
)

// Verdict is the result of a decision.
type Verdict struct {
	State  State
	Reason Faults
	// TakesKeys and Evacuates say what happens to tenants. If neither is true, they leave only for balance.
	TakesKeys, Evacuates bool
}

// Ready reports whether load balancers should use the replica.
func (v Verdict) Ready() bool {
	return v.State == Healthy || v.State == Degraded || v.State == Recovering
}

// String returns the state and any reason, as in "unhealthy: store".
func (v Verdict) String() string {
	if v.Reason == 0 {
		return string(v.State)
	}
	return string(v.State) + ": " + v.Reason.String()
}

// Input is what a replica observes.
type Input struct {
	// Elapsed is the time since the previous decision, without any pause of the process.
	Elapsed  time.Duration
	Name     string
	Serving  bool // the application has started, and has not ended
	Stopping bool
	Faults   Faults
	// Slow names the dependencies that have not failed, but are full or overdue, or take most of Patience to work.
	Slow Faults
	// HangTimeout is how long an application that fails its check keeps its tenants.
	HangTimeout time.Duration
	// Backlogged means that new connections wait behind a flood. That explains why a peer cannot connect, and is no
	// fault: the flood would follow the tenants to the next replica.
	Backlogged bool
	// Lost names a dependency whose failure has cost the replica its leases since the previous decision.
	Lost  Faults
	Peers []Peer
}

// Decision is a verdict, with what the next decision must remember. The zero value precedes the first.
type Decision struct {
	Verdict
	// Report is for the peers.
	Report Report

	// These say how long each condition has held without interruption.
	faultFor       [dependencies]time.Duration
	worseFor       time.Duration
	replaceableFor time.Duration

	doubtLeft [dependencies]time.Duration // see memory
	probation probation
}

// probation keeps a fault that comes and goes from moving tenants back and forth.
type probation struct {
	reason    Faults
	length    time.Duration
	workedFor time.Duration
}

// active returns the reason for the probation, or 0 if it is over.
func (p probation) active() Faults {
	if p.workedFor >= p.length {
		return 0
	}
	return p.reason
}

// next returns the probation after elapsed. offense is what has cost the replica its tenants in that time, if anything.
func (p probation) next(elapsed time.Duration, works bool, offense Faults) probation {
	switch {
	case offense != 0 && (p.length == 0 || p.workedFor >= maxProbation):
		return probation{reason: offense, length: minProbation}
	case offense != 0 && p.workedFor > Interval:
		return probation{reason: offense, length: min(2*p.length, maxProbation)}
	case works && offense == 0:
		p.workedFor += elapsed
	}
	return p
}

// Decide returns the decision that follows last.
func Decide(last Decision, in Input) Decision {
	v := newView(in, last.probation.active())
	heldFor := func(condition bool, before time.Duration) time.Duration {
		if !condition {
			return 0
		}
		return before + in.Elapsed
	}

	var d Decision
	faults := v.faults()
	var lasting, old, recent Faults
	for i := range d.faultFor {
		d.faultFor[i] = heldFor(faults.Has(1<<i), last.faultFor[i])
		if d.faultFor[i] >= Patience {
			lasting |= 1 << i
		}
		if d.faultFor[i] >= 2*Patience {
			old |= 1 << i
		}
		d.doubtLeft[i] = max(0, last.doubtLeft[i]-in.Elapsed)
		if ((faults | in.Slow) & Work).Has(1 << i) {
			d.doubtLeft[i] = memory
		}
		if d.doubtLeft[i] > 0 {
			recent |= 1 << i
		}
	}
	v.self.Doubtful = recent
	arrived := v.leftPeers() &^ old // a fault that was here long before has not come from a peer
	v.self.Followed = (last.Report.Followed | arrived) & recent

	// A replica that has already taken a step does not take it back because a peer fails too.
	mayBeLoad := faults&^(overload|in.Slow) == 0
	mayStepAside := !mayBeLoad || (v.isInMinority() && !faults.Has(v.self.Followed))
	failingFor := d.faultFor[bits.TrailingZeros(uint(Application))]
	mayBeBusy := faults&^Silence == Application && failingFor+Patience <= in.HangTimeout
	mayEvacuate := last.Evacuates || (mayStepAside && !mayBeBusy)
	d.worseFor = heldFor(v.isWorseOff() && (mayStepAside || last.worseFor >= Patience), last.worseFor)
	d.replaceableFor = heldFor(v.isReplaceable() && mayEvacuate, last.replaceableFor)

	evacuates := d.replaceableFor >= Patience
	offense := in.Lost
	if evacuates {
		offense |= faults
	}
	d.probation = last.probation.next(in.Elapsed, in.Serving && faults == 0, offense)
	onProbation := d.probation.active() != 0 && v.hasHealthyPeer()
	unproven := last.State == Unhealthy && d.probation.workedFor < d.probation.length/readyDivisor

	switch {
	case in.Stopping:
		d.Verdict = Verdict{State: Stopping, Reason: lasting, Evacuates: evacuates}
	case !in.Serving:
		d.Verdict = Verdict{State: Starting}
	case d.worseFor >= Patience:
		d.Verdict = Verdict{State: Unhealthy, Reason: faults, Evacuates: evacuates}
	case onProbation && unproven:
		d.Verdict = Verdict{State: Unhealthy, Reason: d.probation.reason}
	case onProbation:
		d.Verdict = Verdict{State: Recovering, Reason: d.probation.reason}
	case lasting != 0: // a tenant cannot start without the store and the disk
		d.Verdict = Verdict{State: Degraded, Reason: lasting, TakesKeys: !v.isWorseOff() && !faults.Has(Store|Disk)}
	default:
		d.Verdict = Verdict{State: Healthy, TakesKeys: !faults.Has(Work)}
	}
	d.Report = v.report(last.Report, d)
	return d
}
