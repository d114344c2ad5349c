package model_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/historytest"
	"github.com/leasenode/leasenode/jepsen-like/internal/model"
	"github.com/leasenode/leasenode/lease"
)

// model.Check searches for an order in which a correct lease store could have executed the recorded operations on one
// key. The status is Ok if there is one, which makes the history linearizable, and Illegal if there is none. In that
// case, Stuck lists the operations that could not be placed. historytest.Generate records a valid history.

const (
	anyAttempts = 0 // the model must allow for any number of retries
	oneAttempt  = 1 // each request is known to have been sent once
)

// setup describes a valid history of 5 to 10 clients on one key.
func setup(seed uint64, attempts int) historytest.Setup {
	return historytest.Setup{
		Seed:     seed,
		Clients:  5 + int(seed%6),
		Keys:     []string{"k"},
		Length:   testsize.Pick(60*time.Second, 15*time.Second),
		Loss:     15, // percent
		Attempts: attempts,
	}
}

func TestMemoryStoreIsLinearizable(t *testing.T) {
	for _, attempts := range []int{anyAttempts, oneAttempt} {
		for seed := range uint64(8) {
			t.Run(fmt.Sprintf("attempts %d seed %d", attempts, seed), func(t *testing.T) {
				t.Parallel()
				run := historytest.Generate(setup(seed, attempts))
				r := model.Check("k", run.Ops, model.Options{Timeout: polltest.Limit(), RememberedGrants: 16})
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
	run := historytest.Generate(setup(5, oneAttempt))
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
	record := lease.Record{Key: "k", Owner: "a", Epoch: 1, LeaseUntil: protocol.InstantFromMillis(1005)}
	ops := []history.Op{
		{
			ID: 1, Client: "a", Kind: history.Acquire, Key: "k", Owner: "a", TTL: time.Second, RequestID: "r", Attempts: 1,
			Call: 0, Return: 1,
			Outcome: history.OK, Record: record, Now: protocol.InstantFromMillis(5), Remaining: time.Second, Changed: true,
		},
		{
			ID: 2, Client: "b", Kind: history.Get, Key: "k",
			Call: 2, Return: 3,
			Outcome: history.OK, Record: lease.Record{Key: "k"}, Now: protocol.InstantFromMillis(6),
		},
	}
	r := model.Check("k", ops, model.Options{})
	require.Equal(t, porcupine.Illegal, r.Status)
	require.Len(t, r.Stuck, 1)
	require.EqualValues(t, 2, r.Stuck[0].ID)
	assert.Contains(t, r.After, `epoch 1 of "a", ends at 1005 ms`)
	assert.Equal(t, `#2 get() by b: ok, never granted, clock 6 ms`, model.Describe(r.Stuck[0]))
}

// grant is a successful acquire of "k" for one second.
func grant(owner string, epoch uint64, nowMS int64) history.Op {
	record := lease.Record{Key: "k", Owner: owner, Epoch: epoch, LeaseUntil: protocol.InstantFromMillis(nowMS + 1000)}
	return history.Op{
		Kind: history.Acquire, Owner: owner, TTL: time.Second,
		Outcome: history.OK, Record: record, Now: protocol.InstantFromMillis(nowMS), Remaining: time.Second, Changed: true,
	}
}

// unknown is an indeterminate operation on epoch 1 of "a": it may or may not have taken effect.
func unknown(kind history.Kind) history.Op {
	return history.Op{Kind: kind, Owner: "a", Epoch: 1, TTL: time.Second, Outcome: history.Unknown}
}

func read(r lease.Record, nowMS int64) history.Op {
	return history.Op{Kind: history.Get, Outcome: history.OK, Record: r, Now: protocol.InstantFromMillis(nowMS)}
}

// makeSequential puts all operations on "k", and has each return before the next is called.
func makeSequential(ops []history.Op) {
	for i := range ops {
		ops[i].Key = "k"
		ops[i].Attempts = oneAttempt
		ops[i].Call = time.Duration(2 * i)
		ops[i].Return = ops[i].Call + 1
	}
}

// Each history is legal only if all its indeterminate operations took effect. So it must pass as it is, and fail
// without any one of them.
func TestIndeterminateOperations(t *testing.T) {
	// Milliseconds of the cluster clock. The first lease lasts 1000.
	const (
		start        = 5
		beforeExpiry = 9
		afterExpiry  = 5000
	)
	gone := read(lease.Record{Key: "k"}, beforeExpiry)
	endedEarly := read(lease.Record{Key: "k", Owner: "a", Epoch: 1, LeaseUntil: protocol.InstantFromMillis(7)}, beforeExpiry)
	afterForget := grant("b", 2, afterExpiry)
	afterForget.Record.ForgottenAtEpoch = 1
	third := grant("b", 3, afterExpiry)

	// The last history needs both of its indeterminate acquires, to get epochs 1 and 2 before "b" gets epoch 3. Epoch 3
	// could also be the key's first grant, because options allows for that. But "c" repeats its attempt with the same
	// request ID and is told that its lease is lost, which proves that the attempt was granted.
	attempt := history.Op{Kind: history.Acquire, Owner: "c", RequestID: "r", TTL: time.Second, Outcome: history.Unknown}
	repeated := attempt
	repeated.Outcome = history.Lost
	repeated.Record = third.Record
	repeated.Remaining = time.Second
	options := model.Options{Bases: []uint64{2}} // some key was retired at epoch 2, so a new key may start at 3

	for name, ops := range map[string][]history.Op{
		"released and retired":      {grant("a", 1, start), unknown(history.Release), unknown(history.Retire), gone},
		"evicted and retired":       {grant("a", 1, start), unknown(history.EvictNow), unknown(history.Retire), gone},
		"granted and released":      {unknown(history.Acquire), unknown(history.Release), grant("b", 2, beforeExpiry)},
		"released and read":         {unknown(history.Acquire), unknown(history.Release), endedEarly},
		"granted and forgotten":     {unknown(history.Acquire), unknown(history.Forget), afterForget},
		"remembered, before a base": {unknown(history.Acquire), attempt, third, repeated},
	} {
		makeSequential(ops)
		r := model.Check("k", ops, options)
		assert.Equal(t, porcupine.Ok, r.Status, "%s: after %s", name, r.After)

		for i, op := range ops {
			if op.Outcome != history.Unknown {
				continue
			}
			others := slices.Concat(ops[:i], ops[i+1:])
			r := model.Check("k", others, options)
			assert.Equal(t, porcupine.Illegal, r.Status, "%s: without operation %d, a %s", name, i+1, op.Kind)
		}
	}
}

func TestSplitSortsEachKeyByCalls(t *testing.T) {
	lateA := history.Op{ID: 1, Key: "a", Call: 2}
	onlyB := history.Op{ID: 2, Key: "b", Call: 3}
	earlyA := history.Op{ID: 3, Key: "a", Call: 1}
	got := model.Split([]history.Op{lateA, onlyB, earlyA})
	assert.Equal(t, map[string][]history.Op{"a": {earlyA, lateA}, "b": {onlyB}}, got)
}

// BenchmarkCheck checks 90 s of ten clients on one key, with 15% of operations lost.
func BenchmarkCheck(b *testing.B) {
	for _, attempts := range []int{anyAttempts, oneAttempt} {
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
