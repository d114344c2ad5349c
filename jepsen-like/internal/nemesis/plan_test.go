package nemesis_test

import (
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/jepsen-like/internal/nemesis"
)

// Plan turns a seed into a schedule of faults for a chaos test. Each fault is a step. The schedule consists of phases:
// each has faults from From until Heal, and then lets the cluster recover until Until.

// allKinds returns the faults of "all", except those that strike the owner of a service's tenant. Plan would set aside
// half of the time for those.
func allKinds(t *testing.T) []nemesis.Kind {
	t.Helper()
	kinds, err := nemesis.Parse([]string{"all"})
	require.NoError(t, err)
	return nemesis.Without(kinds, nemesis.Owner)
}

func TestPlanIsDeterministic(t *testing.T) {
	options := nemesis.Options{Seed: 7, Nodes: 3, Holders: 2, Time: 2 * time.Minute, Kinds: allKinds(t)}
	plan := nemesis.Plan(options)
	if !reflect.DeepEqual(plan, nemesis.Plan(options)) {
		t.Error("equal options produced different plans")
	}
	options.Seed = 8
	if reflect.DeepEqual(plan.Steps, nemesis.Plan(options).Steps) {
		t.Error("different seeds produced the same plan")
	}
}

func TestPlanIsValidAndRoundTrips(t *testing.T) {
	for seed := range uint64(60) {
		for nodes := 1; nodes <= 5; nodes++ {
			plan := nemesis.Plan(nemesis.Options{
				Seed:    seed,
				Nodes:   nodes,
				Holders: int(seed % 3),
				Time:    time.Duration(seed) * time.Second,
				Kinds:   allKinds(t),
			})
			text, err := plan.Encode()
			require.NoError(t, err)
			decoded, err := nemesis.Decode(text)
			if err != nil {
				t.Fatalf("seed %d, %d nodes: Decode() = %v, want nil\n%s", seed, nodes, err, text)
			}
			if !reflect.DeepEqual(plan, decoded) {
				t.Fatalf("seed %d: the decoded plan differs:\n%+v\n%+v", seed, plan, decoded)
			}
			for _, phase := range plan.Phases {
				checkPhase(t, plan, phase)
			}
		}
	}
}

// checkPhase checks that faults end before the phase heals, and that clock faults stay within tolerance.
func checkPhase(t *testing.T, plan nemesis.Schedule, phase nemesis.Phase) {
	t.Helper()
	var jumps int
	for _, step := range plan.Steps {
		if step.At < phase.From || step.At >= phase.Until {
			continue
		}
		if step.End() > phase.Heal {
			t.Errorf("%s from %v lasts until %v, after the healing at %v", step.Kind, step.At, step.End(), phase.Heal)
		}
		if step.Kind == nemesis.ClockJump {
			jumps++
		}
		badRate := step.Clock.Rate > 0.1 || step.Clock.Rate < -0.15
		badJump := step.Clock.Jump > 50*time.Millisecond || step.Clock.Jump < 0
		if badRate || badJump {
			t.Errorf("clock fault %+v exceeds the guaranteed tolerance", step.Clock)
		}
	}
	if jumps > 1 {
		t.Errorf("%d clock jumps in one phase, want at most 1", jumps)
	}
}

func TestPlanHasOneClockJumpPerPhase(t *testing.T) {
	jumps := nemesis.Plan(nemesis.Options{
		Seed:  1,
		Nodes: 3,
		Time:  time.Minute,
		Kinds: []nemesis.Kind{nemesis.ClockJump},
	})
	if len(jumps.Steps) != len(jumps.Phases) {
		t.Errorf("%d jumps in %d phases, want one per phase", len(jumps.Steps), len(jumps.Phases))
	}
}

func TestPlanDiskFaults(t *testing.T) {
	for kind, want := range map[nemesis.Kind]faults.DiskState{
		nemesis.DiskIsFull:     faults.DiskFull,
		nemesis.DiskFails:      faults.DiskFailing,
		nemesis.DiskIsReadOnly: faults.DiskReadOnly,
		nemesis.DiskIsSlow:     faults.DiskSlow,
		nemesis.DiskIsHanging:  faults.DiskHanging,
		nemesis.KillSnapshot:   faults.DiskDeadly,
	} {
		plan := nemesis.Plan(nemesis.Options{Seed: 1, Nodes: 3, Time: time.Minute, Kinds: []nemesis.Kind{kind}})
		for _, step := range plan.Steps {
			if step.Disk != want || len(step.Nodes) != 1 {
				t.Errorf("%s sets the disks of %v to %q, want one disk set to %q", kind, step.Nodes, step.Disk, want)
			}
		}
	}
}

func TestPlanCoversEveryKindInFiveMinutes(t *testing.T) {
	kinds := allKinds(t)
	plan := nemesis.Plan(nemesis.Options{Seed: 1, Nodes: 5, Holders: 2, Time: 5 * time.Minute, Kinds: kinds})
	var got []nemesis.Kind
	for _, step := range plan.Steps {
		got = append(got, step.Kind)
	}
	slices.Sort(got)
	require.ElementsMatch(t, kinds, slices.Compact(got))

	plan = nemesis.Plan(nemesis.Options{Seed: 1, Nodes: 3, Time: time.Minute})
	if len(plan.Steps) != 0 || len(plan.Phases) != 4 {
		t.Errorf("a plan without faults has %d steps and %d phases, want 0 and 4", len(plan.Steps), len(plan.Phases))
	}
}

func TestParseGroupsAndKinds(t *testing.T) {
	for _, c := range []struct{ words, want, wantErr string }{
		{words: "none", want: ""},
		{words: "ring,pause-holder", want: "ring,pause-holder"},
		{words: "disk,kill", want: "kill,disk-full,disk-failing,disk-read-only,disk-slow,disk-hanging"},
		{words: "clock,clock", want: "clock-fast,clock-slow,clock-jump"},
		{words: "clock-beyond", want: "clock-beyond"},
		{words: "fire", wantErr: `unknown fault "fire"`},
		{words: "none,kill", wantErr: "none cannot be combined"},
	} {
		kinds, err := nemesis.Parse(strings.Split(c.words, ","))
		if c.wantErr != "" {
			if err == nil || !strings.Contains(err.Error(), c.wantErr) {
				t.Errorf("Parse(%q) = %v, want %q", c.words, err, c.wantErr)
			}
			continue
		}
		var got []string
		for _, kind := range kinds {
			got = append(got, string(kind))
		}
		if err != nil || strings.Join(got, ",") != c.want {
			t.Errorf("Parse(%q) = %v, %v, want %s", c.words, got, err, c.want)
		}
	}
	left := nemesis.Without(allKinds(t), nemesis.Clock, nemesis.Disk)
	require.NotEmpty(t, left)
	for _, kind := range left {
		require.NotRegexp(t, "^(clock|disk)", string(kind))
	}
}

func TestDecodeRejectsInvalidSteps(t *testing.T) {
	// The schedule has three nodes, one holder, and faults for 6 s. Durations are in nanoseconds.
	head := `{"seed":1,"nodes":3,"holders":1,"time":9,"phases":[{"from":0,"heal":6000000000,"until":9000000000}],"steps":[`
	for step, wantErr := range map[string]string{
		`{"kind":"fire","at":1,"for":1}`:                            "unknown fault",
		`{"kind":"kill","at":1,"for":1}`:                            "a node is required",
		`{"kind":"kill","at":1,"for":1,"nodes":[3]}`:                "node 3 is out of range for 3",
		`{"kind":"kill","at":1,"for":-1,"nodes":[0]}`:               "negative",
		`{"kind":"kill","at":7000000000,"for":1,"nodes":[0]}`:       "outside the fault period",
		`{"kind":"pause-holder","at":1,"for":1,"holder":1}`:         "holder 1 is out of range for 1",
		`{"kind":"flapping","at":1,"for":9,"nodes":[0],"every":1}`:  "at least 1ms",
		`{"kind":"kill","at":1,"for":1,"nodes":[0],"colour":"red"}`: "colour",
	} {
		_, err := nemesis.Decode([]byte(head + step + "]}"))
		if err == nil || !strings.Contains(err.Error(), wantErr) {
			t.Errorf("Decode() with step %s = %v, want %q", step, err, wantErr)
		}
	}
}

// The faults of the group Slow have the first phase to themselves, and occur in no other. SlowUntil is the start of the
// first fault of another group, which must be in the second phase.
func TestSlowFaultsComeFirstAndAlone(t *testing.T) {
	for seed := range uint64(20) {
		plan := nemesis.Plan(nemesis.Options{Seed: seed, Nodes: 3, Time: time.Minute, Kinds: allKinds(t)})
		until := plan.SlowUntil()
		if until < plan.Phases[1].From || until > plan.Phases[1].Heal {
			t.Errorf("seed %d: only slow faults until %v, want for the first phase", seed, until)
		}
		for _, step := range plan.Steps {
			isSlow := nemesis.GroupOf(step.Kind) == nemesis.Slow
			endsEarly := step.End() <= until
			if isSlow != endsEarly {
				t.Errorf("seed %d: only slow faults until %v, but there is %+v", seed, until, step)
			}
		}
	}
}
