package nemesis

import (
	"math/rand/v2"
	"slices"
	"time"

	"github.com/leasenode/leasenode/internal/chaos/faults"
)

// Options configures [Plan].
type Options struct {
	Seed    uint64
	Nodes   int
	Holders int
	// Time is the total duration, including recovery periods.
	Time time.Duration
	// Kinds are the faults to choose from; none for a run without faults.
	Kinds []Kind
	// PhaseTime is the approximate duration of a phase. Its first two thirds have faults. The
	// default is 15 s.
	PhaseTime time.Duration
	// Intensity is the average number of concurrent faults. The default is 1.5.
	Intensity float64
}

const (
	defaultPhase     = 15 * time.Second
	defaultIntensity = 1.5
	shortestFault    = 300 * time.Millisecond
)

// Plan returns the schedule for o. It depends on o only.
//
// A schedule consists of phases, and each fault in it is a step. For example, a run of 30 s has two phases by
// default. Each has 10 s of overlapping faults, and then 5 s in which the cluster must recover.
func Plan(o Options) Schedule {
	if o.PhaseTime <= 0 {
		o.PhaseTime = defaultPhase
	}
	if o.Intensity <= 0 {
		o.Intensity = defaultIntensity
	}

	s := Schedule{Seed: o.Seed, Nodes: o.Nodes, Holders: o.Holders, Time: o.Time, Steps: []Step{}}
	for _, kind := range o.Kinds {
		if GroupOf(kind) == Owner {
			s.Takeovers = append(s.Takeovers, kind)
		}
	}

	// Faults of the group Owner last until another owner takes a key over, so they cannot be planned as
	// steps. The caller injects them after the phases. Remove them from the kinds, and leave them half of the
	// time, or nearly all of it if there are no other faults.
	o.Kinds = Possible(o.Kinds, Owner)
	switch {
	case s.Takeovers != nil && len(o.Kinds) == 0:
		o.Time = time.Second
	case s.Takeovers != nil:
		o.Time /= 2
	}

	const planStream = 0x6e656d6573697300 // separates these random numbers from the others of the seed
	p := planner{Options: o, random: rand.New(rand.NewPCG(o.Seed, planStream))}
	phases := max(1, int((o.Time+o.PhaseTime/2)/o.PhaseTime)) // rounded to the nearest
	// The delays of the group Slow must cause no outage. To check that, they get the first phases to
	// themselves.
	slow, slowPhases := p.splitSlow(phases)
	for i := range phases {
		from := o.Time * time.Duration(i) / time.Duration(phases)
		until := o.Time * time.Duration(i+1) / time.Duration(phases)
		phase := Phase{From: from, Heal: from + (until-from)*2/3, Until: until}
		s.Phases = append(s.Phases, phase)
		if i < slowPhases {
			s.Steps = append(s.Steps, slow.slowPhase(phase)...)
		} else {
			s.Steps = append(s.Steps, p.phase(phase)...)
		}
	}
	s.sort()
	return s
}

// planner draws faults from a shuffled deck without replacement, so that even a short run covers
// many kinds.
type planner struct {
	Options
	random *rand.Rand
	deck   []Kind
}

// phase draws the steps of one phase.
func (p *planner) phase(phase Phase) []Step {
	var steps []Step
	length := phase.Heal - phase.From
	if length < shortestFault {
		return nil
	}

	// Draw faults until their total duration gives the requested intensity. For example, an intensity of 1.5
	// for 10 s takes 15 s of faults.
	faultTimeLeft := p.Intensity * float64(length)
	for faultTimeLeft > 0 {
		kind, ok := p.draw(steps)
		if !ok {
			return steps
		}
		step := p.step(kind, length)
		latestStart := length - step.For
		step.At = phase.From + time.Duration(p.random.Int64N(int64(latestStart)+1))
		steps = append(steps, step)
		faultTimeLeft -= float64(step.For)
	}
	return steps
}

// draw returns the next kind in the deck that fits the cluster and the steps already planned for the phase.
// It returns false if no kind fits.
func (p *planner) draw(planned []Step) (Kind, bool) {
	// That is enough draws for the rest of this deck and a whole new one, so every kind is considered.
	for range 2*len(p.Kinds) + 1 {
		if len(p.deck) == 0 {
			p.deck = slices.Clone(p.Kinds)
			p.random.Shuffle(len(p.deck), func(i, j int) { p.deck[i], p.deck[j] = p.deck[j], p.deck[i] })
		}
		if len(p.deck) == 0 {
			return "", false
		}
		kind := p.deck[0]
		p.deck = p.deck[1:]
		if p.fits(kind, planned) {
			return kind, true
		}
	}
	return "", false
}

// fits reports whether a fault is possible with the cluster's size and the phase's other steps.
func (p *planner) fits(kind Kind, planned []Step) bool {
	switch kind {
	case Ring:
		return p.Nodes >= 4
	case Bridge, Partial, Split, LoseDisk, RemoveMember, DemoteMember:
		return p.Nodes >= 3
	case Isolate, IsolateLeader, LoseIncoming, LoseOutgoing, Flapping, TransferMember:
		return p.Nodes >= 2
	case PauseHolder:
		return p.Holders > 0
	case ClockJump:
		// Several jumps within one TTL could exceed the holder's margin.
		return !slices.ContainsFunc(planned, func(s Step) bool { return s.Kind == ClockJump })
	default:
		return true
	}
}

// step draws the nodes and the parameters of a fault that lasts at most length. If it sets Leader, [Run]
// replaces the first node with the one that leads when the step starts.
func (p *planner) step(kind Kind, length time.Duration) Step {
	step := Step{Kind: kind, For: p.between(500*time.Millisecond, 4*time.Second)}
	nodes := p.random.Perm(p.Nodes)   // in random order, so nodes[:n] are n random nodes
	coinFlip := p.random.IntN(2) == 0 // true for half of the steps
	majority := p.Nodes/2 + 1
	switch kind {
	case Isolate, Flapping, KillNode, KillSnapshot, PauseNode, SlowRestart, Restarts, TransferMember:
		step.Nodes = nodes[:1]
	case IsolateLeader, KillLeader, PauseLeader, Transfer:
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
	case ClockBeyond, KillAll: // no nodes means all of them
	default: // network, client, clock and disk faults
		step.Nodes = nodes[:1]
		if coinFlip && GroupOf(kind) != Disk {
			step.Nodes = nil // all nodes
		}
	}
	p.refine(&step, length)
	step.For = max(shortestFault, min(step.For, length))
	return step
}

// refine draws the kind-specific parameters.
func (p *planner) refine(step *Step, length time.Duration) {
	switch step.Kind {
	case Flapping:
		step.For = p.between(2*time.Second, 6*time.Second)
		step.Every = p.between(100*time.Millisecond, time.Second)
	case Restarts:
		step.For = p.between(2*time.Second, 6*time.Second)
		step.Every = p.between(200*time.Millisecond, time.Second)
	case SlowRestart:
		step.For = length * 3 / 4
	case KillNode, KillLeader, KillMajority, KillAll, Transfer:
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
