package nemesis_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/jepsen-like/internal/nemesis"
)

// The failure needs a kill and a pause of at least a second, so Shrink must leave two minimal steps.
func TestShrinkKeepsRequiredSteps(t *testing.T) {
	plan := nemesis.Plan(nemesis.Options{Seed: 3, Nodes: 5, Holders: 2, Time: 2 * time.Minute, Kinds: allKinds(t), Intensity: 3})
	attempts := 0
	fails := func(s nemesis.Schedule) bool {
		attempts++
		require.NoError(t, s.Validate())
		kill, pause := false, false
		for _, step := range s.Steps {
			kill = kill || step.Kind == nemesis.KillLeader
			pause = pause || (step.Kind == nemesis.PauseLeader && step.For >= time.Second)
		}
		return kill && pause
	}
	if !fails(plan) {
		t.Fatal("the initial plan does not fail")
	}
	shrunk := nemesis.Shrink(t.Context(), plan, fails)
	if len(shrunk.Steps) != 2 || !fails(shrunk) {
		t.Errorf("Shrink() = %+v, want 2 failing steps", shrunk.Steps)
	}
	for _, step := range shrunk.Steps {
		// Shrink halves a step while it can: the kill down to the minimum of 300 ms, and the pause down to 1 s.
		longKill := step.Kind == nemesis.KillLeader && step.For >= 600*time.Millisecond
		longPause := step.Kind == nemesis.PauseLeader && step.For >= 2*time.Second
		if longKill || longPause {
			t.Errorf("%s lasts %v after Shrink(), want it shortened", step.Kind, step.For)
		}
	}
	if attempts > 300 {
		t.Errorf("Shrink() took %d attempts, want at most 300", attempts)
	}
}

func TestShrinkFindsThePhase(t *testing.T) {
	plan := nemesis.Plan(nemesis.Options{Seed: 3, Nodes: 5, Time: 2 * time.Minute, Kinds: allKinds(t)})
	last := plan.Steps[len(plan.Steps)-1].Kind
	shrunk := nemesis.Shrink(t.Context(), plan, func(s nemesis.Schedule) bool {
		return len(s.Steps) > 0 && s.Steps[len(s.Steps)-1].Kind == last
	})
	if len(shrunk.Steps) != 1 || len(shrunk.Phases) != 1 || shrunk.Time > 20*time.Second {
		t.Errorf("Shrink() left %d steps in %v, want 1 step in 1 phase", len(shrunk.Steps), shrunk.Time)
	}
	always := func(nemesis.Schedule) bool { return true }
	if shrunk := nemesis.Shrink(t.Context(), plan, always); len(shrunk.Steps) != 0 {
		t.Errorf("Shrink() of an unconditional failure left %d steps, want 0", len(shrunk.Steps))
	}
	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	if shrunk := nemesis.Shrink(canceled, plan, always); len(shrunk.Steps) != len(plan.Steps) {
		t.Error("Shrink() continued after cancellation")
	}
}
