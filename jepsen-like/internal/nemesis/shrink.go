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
	s = sh.phases(s)
	s = sh.steps(s)
	s = sh.lengths(s)
	return s
}

type shrinker struct {
	ctx   context.Context
	fails func(Schedule) bool
}

// still runs s, and reports whether it still fails.
func (sh shrinker) still(s Schedule) bool { return sh.ctx.Err() == nil && sh.fails(s) }

// phases finds a single failing phase, or drops trailing phases.
func (sh shrinker) phases(s Schedule) Schedule {
	if len(s.Phases) < 2 {
		return s
	}
	for i := range s.Phases {
		if only := s.only(i, i+1); sh.still(only) {
			return only
		}
	}
	for n := len(s.Phases) - 1; n > 1; n-- {
		shorter := s.only(0, n)
		if !sh.still(shorter) {
			break
		}
		s = shorter
	}
	return s
}

// only returns phases [from, until), shifted to start at 0.
func (s Schedule) only(from, until int) Schedule {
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

// steps is delta debugging: it drops ever smaller parts of the steps while the rest
// still fails.
func (sh shrinker) steps(s Schedule) Schedule {
	parts := 2
	for len(s.Steps) > 0 && sh.ctx.Err() == nil {
		size := (len(s.Steps) + parts - 1) / parts
		smaller, found := sh.without(s, size)
		switch {
		case found:
			s = smaller
			parts = max(2, parts-1)
		case size == 1:
			return s
		default:
			parts = min(2*parts, len(s.Steps))
		}
	}
	return s
}

// without returns s without some run of size steps, if it then still fails.
func (sh shrinker) without(s Schedule, size int) (Schedule, bool) {
	for at := 0; at < len(s.Steps); at += size {
		smaller := s
		smaller.Steps = slices.Delete(slices.Clone(s.Steps), at, min(at+size, len(s.Steps)))
		if sh.still(smaller) {
			return smaller, true
		}
	}
	return s, false
}

// lengths halves each step while it still fails, down to shortestFault.
func (sh shrinker) lengths(s Schedule) Schedule {
	for i := range s.Steps {
		for s.Steps[i].For >= 2*shortestFault {
			shorter := s
			shorter.Steps = slices.Clone(s.Steps)
			shorter.Steps[i].For = (s.Steps[i].For / 2).Truncate(time.Millisecond)
			if !sh.still(shorter) {
				break
			}
			s = shorter
		}
	}
	return s
}
