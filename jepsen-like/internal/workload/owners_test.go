package workload_test

import (
	"testing"

	"github.com/leasenode/leasenode/jepsen-like/internal/workload"
	"github.com/leasenode/leasenode/jepsen-like/reporter"
)

func TestVictimHasTheMostContendedKeys(t *testing.T) {
	ledger := workload.NewLedger(0, nil)
	for _, step := range []struct {
		holder, key string
		epoch       uint64
		victim      string
		keys        int
	}{
		{"a", "x", 1, "a", 1},
		{"a", "y", 1, "a", 2},
		{"b", "z", 1, "a", 2},
		{"b", "z", 2, "a", 2},
		{"c", "z", 3, "c", 1},
		{"c", "w", 1, "c", 2},
	} {
		ledger.Of(step.holder).Held(reporter.Grant{Key: step.key, Epoch: step.epoch}, reporter.Span{})
		if got := workload.Victim(ledger.Owners()); len(got) != step.keys || got[0].Holder != step.victim {
			t.Errorf("Victim() after %+v = %+v, want %d keys of %s", step, got, step.keys, step.victim)
		}
	}
}
