package plan_test

import (
	"testing"
	"time"

	"github.com/leasenode/leasenode/bench/internal/plan"
)

// measurements is the size of a round of the default phases, with every system installed.
const measurements = 40

func TestPlanAllowsTimeForEachPhase(t *testing.T) {
	for _, total := range []time.Duration{plan.Full, plan.Quick} {
		p, err := plan.New(total)
		if err != nil {
			t.Fatal(err)
		}
		if p.Rounds < 5 {
			t.Errorf("%v: Rounds = %d, want at least 5", total, p.Rounds)
		}
		load := time.Duration(measurements*p.Rounds) * (p.Warm + p.Window)
		if load > total*3/5 || load < total/4 {
			t.Errorf("%v: load takes %v, want 25%% to 60%% of the total", total, load)
		}
		if p.KillsUntil <= load || p.KillsUntil >= total {
			t.Errorf("%v: leaders are killed until %v, load takes %v", total, p.KillsUntil, load)
		}
	}
}

func TestQuickPlanUsesFewerLeases(t *testing.T) {
	full, err := plan.New(plan.Full)
	if err != nil {
		t.Fatal(err)
	}
	quick, err := plan.New(plan.Quick)
	if err != nil {
		t.Fatal(err)
	}
	if full.Leases != 100_000 || quick.Leases >= full.Leases {
		t.Errorf("Leases = %d (full) and %d (quick), want 100000 and fewer", full.Leases, quick.Leases)
	}
}

func TestPlanRejectsShortRun(t *testing.T) {
	if p, err := plan.New(10 * time.Second); err == nil {
		t.Errorf("New(10s) = %+v, want an error", p)
	}
}
