package model_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/historytest"
	"github.com/leasenode/leasenode/jepsen-like/internal/model"
	"github.com/leasenode/leasenode/lease"
)

// setup describes a valid history of 5 to 10 clients on one key. attempts is 1 if each request is known to have
// been sent once, and 0 if the model must allow for any number of retries.
func setup(seed uint64, attempts int) historytest.Setup {
	return historytest.Setup{Seed: seed, Clients: 5 + int(seed%6), Keys: []string{"k"}, Length: testsize.Pick(60*time.Second, 15*time.Second), Loss: 15, Attempts: attempts}
}

func TestMemoryStoreIsLinearizable(t *testing.T) {
	for _, attempts := range []int{0, 1} {
		for seed := range uint64(8) {
			t.Run(fmt.Sprintf("attempts %d seed %d", attempts, seed), func(t *testing.T) {
				t.Parallel()
				run := historytest.Generate(setup(seed, attempts))
				r := model.Check("k", run.Ops, model.Options{Timeout: time.Minute, RememberedGrants: 16})
				t.Logf("%d operations, %d checked, %d possible: %v in %v", len(run.Ops), r.Checked, r.Possible, r.Status, r.Took)
				if r.Status != porcupine.Ok {
					t.Errorf("Check() = %v after %s, want Ok; stuck operations:", r.Status, r.After)
					for _, op := range r.Stuck[:min(3, len(r.Stuck))] {
						t.Log(model.Describe(op))
					}
				}
			})
		}
	}
}

func TestCheckTimesOutAsUnknown(t *testing.T) {
	run := historytest.Generate(setup(5, 1))
	// A search can finish before it checks its timer, so retry until one times out.
	for range 100 {
		switch r := model.Check("k", run.Ops, model.Options{Timeout: time.Nanosecond}); r.Status {
		case porcupine.Unknown:
			return
		case porcupine.Illegal:
			t.Fatal("Check() = Illegal, want Unknown")
		}
	}
	t.Error("no search timed out")
}

// "a" acquires the key, and then "b" reads that it was never granted. The report must blame the read.
func TestStuckOperationsAreReported(t *testing.T) {
	record := lease.Record{Key: "k", Owner: "a", Epoch: 1, LeaseUntil: lease.InstantFromMillis(1005)}
	ops := []history.Op{
		{ID: 1, Client: "a", Kind: history.Acquire, Key: "k", Owner: "a", TTL: time.Second, RequestID: "r", Attempts: 1, Call: 0, Return: 1, Outcome: history.OK, Record: record, Now: lease.InstantFromMillis(5), Remaining: time.Second, Changed: true},
		{ID: 2, Client: "b", Kind: history.Get, Key: "k", Call: 2, Return: 3, Outcome: history.OK, Record: lease.Record{Key: "k"}, Now: lease.InstantFromMillis(6)},
	}
	r := model.Check("k", ops, model.Options{})
	if r.Status != porcupine.Illegal || len(r.Stuck) != 1 || r.Stuck[0].ID != 2 {
		t.Fatalf("Check() = %v, stuck %v; want Illegal and operation 2", r.Status, r.Stuck)
	}
	if want := `epoch 1 of "a", ends at 1005 ms`; !strings.Contains(r.After, want) {
		t.Errorf("After = %s, want %s", r.After, want)
	}
	if got, want := model.Describe(r.Stuck[0]), `#2 get() by b: ok, never granted, clock 6 ms`; got != want {
		t.Errorf("Describe() = %s, want %s", got, want)
	}
}

// Only indeterminate operations explain these responses, and each one is needed.
func TestIndeterminateOperations(t *testing.T) {
	// Times are milliseconds of the cluster clock, and each lease lasts 1000. So a key that is free again at 9
	// cannot have expired.
	grant := func(owner string, epoch uint64, now int64) history.Op {
		record := lease.Record{Key: "k", Owner: owner, Epoch: epoch, LeaseUntil: lease.InstantFromMillis(now + 1000)}
		return history.Op{Kind: history.Acquire, Owner: owner, TTL: time.Second, Outcome: history.OK, Record: record, Now: lease.InstantFromMillis(now), Remaining: time.Second, Changed: true}
	}
	unknown := func(kind history.Kind) history.Op {
		return history.Op{Kind: kind, Owner: "a", Epoch: 1, TTL: time.Second, Outcome: history.Unknown}
	}
	read := func(r lease.Record, now int64) history.Op {
		return history.Op{Kind: history.Get, Outcome: history.OK, Record: r, Now: lease.InstantFromMillis(now)}
	}
	gone := read(lease.Record{Key: "k"}, 9)
	endedEarly := read(lease.Record{Key: "k", Owner: "a", Epoch: 1, LeaseUntil: lease.InstantFromMillis(7)}, 9)
	withFloor := grant("b", 2, 5000)
	withFloor.Record.ForgottenAtEpoch = 1
	third := grant("b", 3, 5000)
	// The retry of "c" is rejected as lost, which proves that its first attempt was granted. So the key cannot
	// have started at epoch 3, although the base 2 would allow that.
	attempt := history.Op{Kind: history.Acquire, Owner: "c", RequestID: "r", TTL: time.Second, Outcome: history.Unknown}
	repeated := attempt
	repeated.Outcome = history.Lost
	repeated.Record = third.Record
	repeated.Remaining = time.Second
	o := model.Options{Bases: []uint64{2}}
	for name, ops := range map[string][]history.Op{
		"released and retired":      {grant("a", 1, 5), unknown(history.Release), unknown(history.Retire), gone},
		"evicted and retired":       {grant("a", 1, 5), unknown(history.EvictNow), unknown(history.Retire), gone},
		"granted and released":      {unknown(history.Acquire), unknown(history.Release), grant("b", 2, 9)},
		"released and read":         {unknown(history.Acquire), unknown(history.Release), endedEarly},
		"granted and forgotten":     {unknown(history.Acquire), unknown(history.Forget), withFloor},
		"remembered, before a base": {unknown(history.Acquire), attempt, third, repeated},
	} {
		// Each operation returns before the next is called.
		for i := range ops {
			ops[i].Key, ops[i].Attempts, ops[i].Call, ops[i].Return = "k", 1, time.Duration(2*i), time.Duration(2*i+1)
		}
		if r := model.Check("k", ops, o); r.Status != porcupine.Ok {
			t.Errorf("%s: Check() = %v after %s, want Ok", name, r.Status, r.After)
		}
		for i, op := range ops {
			if op.Outcome == history.Unknown && model.Check("k", slices.Concat(ops[:i], ops[i+1:]), o).Status != porcupine.Illegal {
				t.Errorf("%s: passes without operation %d, a %s", name, i+1, op.Kind)
			}
		}
	}
}

func TestSplitSortsEachKeyByCalls(t *testing.T) {
	keys := model.Split([]history.Op{{ID: 1, Key: "a", Call: 2}, {ID: 2, Key: "b", Call: 3}, {ID: 3, Key: "a", Call: 1}})
	if len(keys) != 2 || len(keys["a"]) != 2 || keys["a"][0].ID != 3 || keys["b"][0].ID != 2 {
		t.Errorf("Split() = %v, want operations 3 and 1 for a, and 2 for b", keys)
	}
}

// BenchmarkCheck checks 90 s of ten clients on one key, with 15% of operations lost.
func BenchmarkCheck(b *testing.B) {
	for _, attempts := range []int{0, 1} {
		s := setup(5, attempts)
		s.Length = 90 * time.Second
		run := historytest.Generate(s)
		b.Run(fmt.Sprintf("attempts=%d/ops=%d", attempts, len(run.Ops)), func(b *testing.B) {
			for b.Loop() {
				if r := model.Check("k", run.Ops, model.Options{RememberedGrants: 16}); r.Status != porcupine.Ok {
					b.Fatal(r.Status)
				}
			}
		})
	}
}
