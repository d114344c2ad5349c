package nemesis

import (
	"context"
	"slices"
	"time"
)

// Shrink minimizes a failing schedule by removing phases and steps, and shortening steps. fails
// runs a candidate and reports whether the failure recurs; it must retry a nondeterministic failure
// itself. Shrink does not run s. If ctx is done, it returns the best result so far.
func Shrink(ctx context.Context, s Schedule, fails func(Schedule) bool) Schedule {
	sh := shrinker{ctx: ctx, fails: fails}
	s = sh.dropPhases(s)
	s = sh.dropSteps(s)
	s = sh.shortenSteps(s)
	return s
}

type shrinker struct {
	ctx   context.Context
	fails func(Schedule) bool
}

// stillFails runs s, and reports whether it still fails.
func (sh shrinker) stillFails(s Schedule) bool { return sh.ctx.Err() == nil && sh.fails(s) }

// dropPhases returns the first phase that fails on its own. If none does, it drops phases from the end for as
// long as the rest fails.
func (sh shrinker) dropPhases(s Schedule) Schedule {
	if len(s.Phases) < 2 {
		return s
	}
	for i := range s.Phases {
		if only := s.onlyPhases(i, i+1); sh.stillFails(only) {
			return only
		}
	}
	for n := len(s.Phases) - 1; n > 1; n-- {
		shorter := s.onlyPhases(0, n)
		if !sh.stillFails(shorter) {
			break
		}
		s = shorter
	}
	return s
}

// onlyPhases returns phases [from, until), shifted to start at 0.
func (s Schedule) onlyPhases(from, until int) Schedule {
	start, end := s.Phases[from].From, s.Phases[until-1].Until
	phases := slices.Clone(s.Phases[from:until])
	for i := range phases {
		phases[i] = Phase{phases[i].From - start, phases[i].Heal - start, phases[i].Until - start}
	}
	var steps []Step
	for _, step := range s.Steps {
		if step.At >= start && step.At < end {
			step.At -= start
			steps = append(steps, step)
		}
	}
	s.Phases = phases
	s.Steps = steps
	s.Time = end - start
	return s
}

// dropSteps removes steps by delta debugging. It divides them into parts, and tries the schedule without each
// part in turn. If none can be dropped, it divides more finely: halves, quarters, and finally single steps.
func (sh shrinker) dropSteps(s Schedule) Schedule {
	parts := 2
	for len(s.Steps) > 0 && sh.ctx.Err() == nil {
		size := (len(s.Steps) + parts - 1) / parts // rounded up
		smaller, found := sh.dropOnePart(s, size)
		switch {
		case found:
			s = smaller
			parts = max(2, parts-1) // one part is gone, and the others keep their size
		case size == 1: // every remaining step is needed
			return s
		default:
			parts = min(2*parts, len(s.Steps))
		}
	}
	return s
}

// dropOnePart divides the steps into parts of the given size, and returns s without the first part that the
// failure does not need. It returns false if it needs them all.
func (sh shrinker) dropOnePart(s Schedule, size int) (Schedule, bool) {
	for at := 0; at < len(s.Steps); at += size {
		smaller := s
		smaller.Steps = slices.Delete(slices.Clone(s.Steps), at, min(at+size, len(s.Steps)))
		if sh.stillFails(smaller) {
			return smaller, true
		}
	}
	return s, false
}

// shortenSteps halves each step while it still fails, down to shortestFault.
func (sh shrinker) shortenSteps(s Schedule) Schedule {
	for i := range s.Steps {
		for s.Steps[i].For >= 2*shortestFault {
			shorter := s
			shorter.Steps = slices.Clone(s.Steps)
			shorter.Steps[i].For = (s.Steps[i].For / 2).Truncate(time.Millisecond)
			if !sh.stillFails(shorter) {
				break
			}
			s = shorter
		}
	}
	return s
}
