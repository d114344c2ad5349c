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
	plan := nemesis.Plan(nemesis.Options{Seed: 3, Nodes: 5, Holders: 2, Time: 2 * time.Minute, Kinds: all(t), Intensity: 3})
	attempts := 0
	fails := func(s nemesis.Schedule) bool {
		attempts++
		require.NoError(t, s.Validate())
		kill, pause := false, false
		for _, step := range s.Steps {
			kill = kill || step.Kind == nemesis.KillLeader
			pause = pause || step.Kind == nemesis.PauseLeader && step.For >= time.Second
		}
		return kill && pause
	}
	if !fails(plan) {
		t.Fatal("the initial plan does not fail")
	}
	small := nemesis.Shrink(t.Context(), plan, fails)
	if len(small.Steps) != 2 || !fails(small) {
		t.Errorf("Shrink() = %+v, want 2 failing steps", small.Steps)
	}
	for _, step := range small.Steps {
		if step.Kind == nemesis.KillLeader && step.For >= 600*time.Millisecond || step.Kind == nemesis.PauseLeader && step.For >= 2*time.Second {
			t.Errorf("%s still lasts %v", step.Kind, step.For)
		}
	}
	if attempts > 300 {
		t.Errorf("Shrink() took %d attempts, want at most 300", attempts)
	}
}

func TestShrinkFindsThePhase(t *testing.T) {
	plan := nemesis.Plan(nemesis.Options{Seed: 3, Nodes: 5, Time: 2 * time.Minute, Kinds: all(t)})
	last := plan.Steps[len(plan.Steps)-1].Kind
	small := nemesis.Shrink(t.Context(), plan, func(s nemesis.Schedule) bool {
		return len(s.Steps) > 0 && s.Steps[len(s.Steps)-1].Kind == last
	})
	if len(small.Steps) != 1 || len(small.Phases) != 1 || small.Time > 20*time.Second {
		t.Errorf("Shrink() left %d steps in %v, want 1 step in 1 phase", len(small.Steps), small.Time)
	}
	always := func(nemesis.Schedule) bool { return true }
	if small := nemesis.Shrink(t.Context(), plan, always); len(small.Steps) != 0 {
		t.Errorf("Shrink() of an unconditional failure left %d steps, want 0", len(small.Steps))
	}
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	if small := nemesis.Shrink(ended, plan, always); len(small.Steps) != len(plan.Steps) {
		t.Error("Shrink() continued after cancellation")
	}
}
