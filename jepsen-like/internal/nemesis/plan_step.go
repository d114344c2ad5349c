package nemesis

import (
	"time"

	"github.com/leasenode/leasenode/internal/chaos/faults"
)

// step draws the nodes and the parameters of a fault that lasts at most length.
func (p *planner) step(kind Kind, length time.Duration) Step {
	step := Step{Kind: kind, For: p.between(500*time.Millisecond, 4*time.Second)}
	p.drawTargets(&step)
	p.drawParameters(&step, length)
	step.For = max(shortestFault, min(step.For, length))
	return step
}

// drawTargets draws what a step affects. If it sets Leader, [Run] replaces the first node with the one that leads
// when the step starts.
func (p *planner) drawTargets(step *Step) {
	var allNodes []int                // a step that names no nodes affects all
	nodes := p.random.Perm(p.Nodes)   // in random order, so nodes[:n] are n random nodes
	coinFlip := p.random.IntN(2) == 0 // true for half of the steps
	majority := p.Nodes/2 + 1
	switch step.Kind {
	case Isolate, Flapping, KillNode, KillSnapshot, PauseNode, SlowRestart, Restarts, TransferMember:
		step.Nodes = nodes[:1]
	case IsolateLeader, KillLeader, PauseLeader, Transfer, PowerLeader:
		step.Nodes = nodes[:1]
		step.Leader = true
	case LoseIncoming, LoseOutgoing, MTU, LoseDisk, RemoveMember, DemoteMember:
		step.Nodes = nodes[:1]
		step.Leader = coinFlip
	case Split:
		step.Nodes = nodes[:1+p.random.IntN((p.Nodes-1)/2)] // a minority
	case Partial:
		step.Nodes = nodes[:2+p.random.IntN(p.Nodes-2)] // at least two, but not all
		step.Leader = coinFlip
	case Bridge, Ring:
		step.Nodes = nodes
	case KillMajority, PauseMajority:
		step.Nodes = nodes[:majority]
	case PauseHolder:
		step.Holder = p.random.IntN(max(1, p.Holders))
	case ClockBeyond, KillAll, PowerAll:
		step.Nodes = allNodes
	default: // network, client, clock and disk faults
		step.Nodes = nodes[:1]
		if coinFlip && GroupOf(step.Kind) != Disk {
			step.Nodes = allNodes
		}
	}
}

// drawParameters draws the kind-specific parameters.
func (p *planner) drawParameters(step *Step, length time.Duration) {
	switch step.Kind {
	case Flapping:
		step.For = p.between(2*time.Second, 6*time.Second)
		step.Every = p.between(100*time.Millisecond, time.Second)
	case Restarts:
		step.For = p.between(2*time.Second, 6*time.Second)
		step.Every = p.between(200*time.Millisecond, time.Second)
	case SlowRestart:
		step.For = length * 3 / 4
	case KillNode, KillLeader, KillMajority, KillAll, Transfer, PowerLeader, PowerAll:
		step.For = p.between(shortestFault, 2*time.Second)
	case KillSnapshot: // long enough for a snapshot to start
		step.For = p.between(2*time.Second, 5*time.Second)
		step.Disk = faults.DiskDeadly
	case PauseMajority:
		step.For = p.between(shortestFault, 2*time.Second)
	case Latency, ClientLatency:
		step.Link.Delay = p.between(10*time.Millisecond, 150*time.Millisecond)
	case Jitter:
		step.Link.Jitter = p.between(20*time.Millisecond, 300*time.Millisecond)
	case Bandwidth:
		step.Link.BytesPerSecond = 4_000 + p.random.IntN(60_000)
	case Resets, ClientResets:
		step.Link.ResetEvery = p.between(50*time.Millisecond, 800*time.Millisecond)
	case HalfOpen:
		step.Link.HalfOpen = true
	case MTU:
		step.Link.MTU = 500 + p.random.IntN(1000)
	case ClientCut:
		step.Link.Cut = true
	case ClockFast:
		step.Clock.Rate = 0.02 + 0.08*p.random.Float64() // 2% to 10% fast
	case ClockSlow:
		step.Clock.Rate = -0.02 - 0.13*p.random.Float64() // 2% to 15% slow
	case ClockJump:
		step.Clock.Jump = p.between(5*time.Millisecond, 50*time.Millisecond)
	case ClockBeyond:
		step.Clock.Rate = 2 // gains 2 s per second
		step.For = length
	case DiskIsFull:
		step.Disk = faults.DiskFull
	case DiskFails:
		step.Disk = faults.DiskFailing
	case DiskIsReadOnly:
		step.Disk = faults.DiskReadOnly
	case DiskIsSlow:
		step.Disk = faults.DiskSlow
	case DiskIsHanging:
		step.Disk = faults.DiskHanging
		step.For = p.between(500*time.Millisecond, 6*time.Second)
	}
}

// between returns a random duration in [least, most), in millisecond steps.
func (p *planner) between(least, most time.Duration) time.Duration {
	return least + time.Duration(p.random.Int64N(int64((most-least)/time.Millisecond)))*time.Millisecond
}
