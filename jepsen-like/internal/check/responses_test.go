package check_test

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/jepsen-like/internal/check"
	"github.com/leasenode/leasenode/jepsen-like/internal/historytest"
)

// These tests generate histories from a correct store, with conditions that real runs rarely have. The checkers must
// raise no false alarm.

// Between 60% and 94% of the operations are lost, delayed or lose their response. So the checkers must infer entire
// leases that no response shows. In real runs, that happens only when a key is first used during an outage.
func TestLostResponsesPass(t *testing.T) {
	// PerKey limits the search for a linearization. A timeout is "unknown" and not a failure, so it can be short.
	o := check.Options{PerKey: 100 * time.Millisecond, Skip: map[string]string{"watch": "no watchers"}}
	for seed := range uint64(testsize.Pick(10_000, 100)) {
		random := rand.New(rand.NewPCG(seed, 0))
		run := historytest.Generate(historytest.Setup{
			Seed:      seed,
			Clients:   2 + random.IntN(7),
			Keys:      []string{"a", "b", "c"}[:1+random.IntN(3)],
			Length:    time.Duration(3+random.IntN(10)) * time.Second,
			Loss:      60 + random.IntN(35),
			Attempts:  min(1, random.IntN(6)), // in one run of six, 0: the number of attempts is unknown
			Operators: random.IntN(4) > 0,
			Guessing:  true, // clients guess epochs, and reuse old request IDs
		})
		if v := runChecks(run, o); v.Status() == check.Fail {
			t.Errorf("seed %d: want no violation, got %s", seed, v.Summary())
		}
	}
}

// One response in ten is delayed by up to 4 s, as when a partition heals. That only widens the interval in which its
// operation may have taken effect, so the history must still pass.
func TestLateResponsesPass(t *testing.T) {
	skip := map[string]string{"watch": "no watchers", "well-formed": "delayed responses overlap the client's next call"}
	for seed := range uint64(testsize.Pick(600, 10)) {
		run := historytest.Generate(historytest.Setup{
			Seed:      seed,
			Clients:   4,
			Keys:      []string{"a", "b"},
			Length:    20 * time.Second,
			Loss:      int(seed % 3),
			Attempts:  1,
			Operators: true,
		})
		random := rand.New(rand.NewPCG(seed, 0))
		for i := range run.Ops {
			if random.IntN(10) == 0 {
				run.Ops[i].Return += time.Duration(random.Int64N(int64(4 * time.Second)))
			}
		}
		if v := runChecks(run, check.Options{Skip: skip}); v.Status() != check.Pass {
			t.Errorf("seed %d: want PASS, got %s", seed, v.Summary())
		}
	}
}
