package nemesis

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/leasenode/leasenode/internal/chaos/faults"
)

// Step is one fault in a schedule. In JSON, durations are nanoseconds.
type Step struct {
	Kind Kind `json:"kind"`
	// At is the offset from the start of the schedule, and For is the duration.
	At  time.Duration `json:"at"`
	For time.Duration `json:"for"`
	// Nodes are the affected nodes, numbered from 0. For some kinds, none means all; see needsNode. The order
	// matters for some partitions; see cuts.
	Nodes []int `json:"nodes,omitempty"`
	// Leader replaces Nodes[0] with the leader at the start of the step.
	Leader bool `json:"leader,omitempty"`
	// Holder is the target of [PauseHolder].
	Holder int `json:"holder,omitempty"`
	// Every is the interval at which the fault toggles, or 0 for a constant fault.
	Every time.Duration `json:"every,omitempty"`

	// The parameters of a link, clock or disk fault. Only the one that suits Kind is set.
	Link  faults.LinkState  `json:"link,omitzero"`
	Clock faults.ClockState `json:"clock,omitzero"`
	Disk  faults.DiskState  `json:"disk,omitempty"`
}

// End is when the fault ends.
func (s Step) End() time.Duration { return s.At + s.For }

// Phase is a fault period [From, Heal) followed by a recovery period [Heal, Until).
type Phase struct {
	From  time.Duration `json:"from"`
	Heal  time.Duration `json:"heal"`
	Until time.Duration `json:"until"`
}

// Schedule is a timed list of faults.
type Schedule struct {
	// Seed is the run's seed, which also determines the workload.
	Seed    uint64        `json:"seed"`
	Nodes   int           `json:"nodes"`
	Holders int           `json:"holders"`
	Time    time.Duration `json:"time"`
	// Phases follow each other without a gap, from 0. They end at Time, or earlier if there are Takeovers.
	Phases []Phase `json:"phases"`
	// Steps is sorted by start time.
	Steps []Step `json:"steps"`
	// Takeovers are the faults of the group [Owner], such as pausing a key's owner until another takes the
	// key over. Their targets and durations depend on the workload, so the caller injects them, in order,
	// after [Run].
	Takeovers []Kind `json:"takeovers,omitempty"`
}

// Decode parses and validates a JSON schedule.
func Decode(data []byte) (Schedule, error) {
	var s Schedule
	decoder := json.NewDecoder(bytes.NewReader(data))
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(&s); err != nil {
		return Schedule{}, fmt.Errorf("parse schedule: %w", err)
	}
	s.sort()
	return s, s.Validate()
}

// Encode returns the schedule as indented JSON.
func (s Schedule) Encode() ([]byte, error) {
	data, err := json.MarshalIndent(s, "", "  ")
	return append(data, '\n'), err
}

func (s Schedule) sort() {
	slices.SortStableFunc(s.Steps, func(a, b Step) int { return cmp.Compare(a.At, b.At) })
}

// Validate returns all errors in the schedule, joined.
func (s Schedule) Validate() error {
	var errs []error
	if s.Nodes < 1 || s.Holders < 0 {
		errs = append(errs, fmt.Errorf("invalid size: %d nodes and %d holders", s.Nodes, s.Holders))
	}
	previousEnd := time.Duration(0)
	for i, p := range s.Phases {
		if p.From != previousEnd || p.Heal < p.From || p.Until < p.Heal {
			errs = append(errs,
				fmt.Errorf("phase %d (from %v, heal %v, until %v): times must start at %v and not decrease",
					i, p.From, p.Heal, p.Until, previousEnd))
		}
		previousEnd = p.Until
	}

	for i, step := range s.Steps {
		if err := s.validateStep(step); err != nil {
			errs = append(errs, fmt.Errorf("step %d (%s at %v): %w", i, step.Kind, step.At, err))
		}
	}
	for _, kind := range s.Takeovers {
		if GroupOf(kind) != Owner {
			errs = append(errs, fmt.Errorf("takeovers: %q is not in the group %s", kind, Owner))
		}
	}
	return errors.Join(errs...)
}

func (s Schedule) validateStep(step Step) error {
	switch {
	case GroupOf(step.Kind) == "":
		return errors.New("unknown fault")
	case GroupOf(step.Kind) == Owner:
		return errors.New("belongs in takeovers")
	case step.At < 0 || step.For < 0 || step.Every < 0:
		return errors.New("negative duration")
	case step.Every > 0 && step.Every < time.Millisecond:
		return fmt.Errorf("every is %v: it must be at least 1ms", step.Every)
	case step.Kind == PauseHolder && (step.Holder < 0 || step.Holder >= s.Holders):
		return fmt.Errorf("holder %d is out of range for %d holders", step.Holder, s.Holders)
	case (needsNode(step.Kind) || step.Leader) && len(step.Nodes) == 0:
		return errors.New("a node is required")
	case !s.inPhase(step):
		return errors.New("starts outside the fault period of every phase")
	}

	for _, node := range step.Nodes {
		if node < 0 || node >= s.Nodes {
			return fmt.Errorf("node %d is out of range for %d nodes", node, s.Nodes)
		}
	}
	return nil
}

func (s Schedule) inPhase(step Step) bool {
	return slices.ContainsFunc(s.Phases, func(p Phase) bool { return step.At >= p.From && step.At < p.Heal })
}

// needsNode reports whether a kind requires explicit nodes. For other kinds, an empty list means
// all nodes.
func needsNode(kind Kind) bool {
	switch GroupOf(kind) {
	case Network, Client, Clock, Slow:
		return false
	default:
		return kind != PauseHolder && kind != KillAll && kind != PowerAll
	}
}
