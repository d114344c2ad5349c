package nemesis

import (
	"time"

	"github.com/leasenode/leasenode/internal/chaos/faults"
)

// Step is one fault in a schedule.
type Step struct {
	Kind Kind
	// At is the offset from the start of the schedule, and For is the duration.
	At  time.Duration
	For time.Duration
	// Nodes holds the zero-based targets. For some kinds, the order matters.
	Nodes []int
	// Leader replaces Nodes[0] with the leader at the start of the step.
	Leader bool
	// Holder is the target of [PauseHolder].
	Holder int
	// Every is the interval at which the fault toggles, or 0 for a constant fault.
	Every time.Duration

	Link  faults.LinkState
	Clock faults.ClockState
	Disk  faults.DiskState
}

// End is when the fault ends.
func (s Step) End() time.Duration { return s.At + s.For }

// Phase is a fault period [From, Heal) followed by a recovery period [Heal, Until).
type Phase struct {
	From  time.Duration
	Heal  time.Duration
	Until time.Duration
}

// Schedule is a timed list of faults.
type Schedule struct {
	// Seed is the run's seed, which also determines the workload.
	Seed    uint64
	Nodes   int
	Holders int
	Time    time.Duration
	// Phases follow each other without a gap, from 0 to Time.
	Phases []Phase
	// Steps is sorted by start time.
	Steps []Step
	// Takeovers are the faults of the group [Owner]. Their targets and durations depend on the
	// workload, so the caller injects them, in order, after [Run].
	Takeovers []Kind
}
