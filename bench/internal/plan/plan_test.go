package plan_test

import (
	"testing"
	"time"

	"github.com/leasenode/leasenode/bench/internal/plan"
)

// measurements is the approximate size of a round with every system installed.
const measurements = 42

func TestPlanAllowsTimeForEachPhase(t *testing.T) {
	for _, total := range []time.Duration{plan.Full, plan.Quick} {
		p, err := plan.New(total, measurements)
		if err != nil {
			t.Fatal(err)
		}
		if p.Rounds < 5 {
			t.Errorf("%v: Rounds = %d, want at least 5", total, p.Rounds)
		}
		if p.WarmUp < time.Second || p.Settle < 500*time.Millisecond {
			t.Errorf("%v: WarmUp = %v, Settle = %v, want at least 1s and 500ms", total, p.WarmUp, p.Settle)
		}
		load := time.Duration(measurements*p.Rounds) * (p.Warm + p.Window)
		if load > total/2 || load < total/3 {
			t.Errorf("%v: load takes %v, want a third to a half of the total", total, load)
		}
		if p.KillsUntil <= load || p.KillsUntil >= total {
			t.Errorf("%v: leaders are killed until %v, load takes %v", total, p.KillsUntil, load)
		}
	}
}

func TestQuickPlanUsesFewerLeases(t *testing.T) {
	full, err := plan.New(plan.Full, measurements)
	if err != nil {
		t.Fatal(err)
	}
	quick, err := plan.New(plan.Quick, measurements)
	if err != nil {
		t.Fatal(err)
	}
	if full.Leases != 100_000 || quick.Leases >= full.Leases {
		t.Errorf("Leases = %d (full) and %d (quick), want 100000 and fewer", full.Leases, quick.Leases)
	}
}

func TestPlanRejectsShortOrEmptyRun(t *testing.T) {
	if p, err := plan.New(10*time.Second, measurements); err == nil {
		t.Errorf("New(10s) = %+v, want an error", p)
	}
	if _, err := plan.New(plan.Full, 0); err == nil {
		t.Error("New succeeded without measurements")
	}
}
