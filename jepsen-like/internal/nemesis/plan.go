package nemesis

import (
	"math/rand/v2"
	"slices"
	"time"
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
	// Faults of the group Owner last until another owner takes a key over, so they cannot be planned as steps.
	// The caller injects them after the phases.
	s.Takeovers = inGroup(o.Kinds, Owner)
	s.Phases = divideIntoPhases(o)

	const planStream = 0x6e656d6573697300 // separates these random numbers from the others of the seed
	random := rand.New(rand.NewPCG(o.Seed, planStream))
	slow := planner{Options: o, random: random, fullDeck: inGroup(o.Kinds, Slow)}
	others := planner{Options: o, random: random, fullDeck: Without(o.Kinds, Owner, Slow)}

	// The delays of the group Slow must cause no outage, whereas other faults may. So the first phases have only Slow
	// faults, and the remaining phases only the others.
	slowPhases := countSlowPhases(o.Kinds, len(s.Phases))
	for _, phase := range s.Phases[:slowPhases] {
		s.Steps = append(s.Steps, slow.slowPhase(phase)...)
	}
	for _, phase := range s.Phases[slowPhases:] {
		s.Steps = append(s.Steps, others.phase(phase)...)
	}
	s.sort()
	return s
}

// divideIntoPhases returns phases of equal length, which is about o.PhaseTime.
func divideIntoPhases(o Options) []Phase {
	total := timeBeforeTakeovers(o)
	count := max(1, int((total+o.PhaseTime/2)/o.PhaseTime)) // rounded to the nearest
	var phases []Phase
	for i := range count {
		from := total * time.Duration(i) / time.Duration(count)
		until := total * time.Duration(i+1) / time.Duration(count)
		phases = append(phases, Phase{From: from, Heal: from + (until-from)*2/3, Until: until})
	}
	return phases
}

// timeBeforeTakeovers returns the part of o.Time that the phases get. The rest is left for the faults of the group
// Owner.
func timeBeforeTakeovers(o Options) time.Duration {
	switch takeovers := len(inGroup(o.Kinds, Owner)); takeovers {
	case 0:
		return o.Time
	case len(o.Kinds): // there are no other faults
		return time.Second
	default:
		return o.Time / 2
	}
}

// planner draws faults from a shuffled deck without replacement, so that even a short run covers
// many kinds.
type planner struct {
	Options
	random   *rand.Rand
	fullDeck []Kind // the kinds that this planner uses
	deck     []Kind // those not drawn since the last shuffle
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
	// The limit covers the rest of this deck and a whole new one, so every kind is considered.
	for range 2*len(p.fullDeck) + 1 {
		if len(p.deck) == 0 {
			p.deck = slices.Clone(p.fullDeck)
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
		// A holder stops a safety margin before its lease expires. Several jumps within one TTL could add up to more
		// than that margin, so allow only one per phase.
		return !slices.ContainsFunc(planned, func(s Step) bool { return s.Kind == ClockJump })
	default:
		return true
	}
}
