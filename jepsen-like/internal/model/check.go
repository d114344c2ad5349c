package model

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

// Options configures [Check].
type Options struct {
	// Timeout limits the search for one key; 0 means no limit.
	Timeout time.Duration
	// RememberedGrants is how many request IDs the store remembers per key, to recognize a retried acquire. They are
	// those of the latest grants. 0 means all.
	RememberedGrants int
	// Bases holds the retirement epochs: the last epoch of each key that was retired (deleted) during the run. So that
	// no epoch repeats, keys that are created later start above it. With Bases of [8], a key's first grant has epoch 1
	// if it precedes that retirement, and 9 if it follows it.
	Bases []uint64
}

// Result is the outcome for one key.
type Result struct {
	Key string
	// Status is Ok, Illegal, or Unknown after a timeout.
	Status porcupine.CheckResult
	// Checked counts the responses. Possible counts the effects that the search considered (see [Check]).
	Checked, Possible int
	// If the key is Illegal, the search could order only some of its operations. Stuck holds the others, sorted
	// by return time.
	Stuck []history.Op
	// After describes the key's state after the operations that could be ordered.
	After string
	// Took is how long the search took.
	Took time.Duration

	// These are set only for an Illegal key, for Visualize.
	model porcupine.Model
	info  porcupine.LinearizationInfo
}

// Split returns the operations of each key, in the order of their calls.
func Split(ops []history.Op) map[string][]history.Op {
	keys := map[string][]history.Op{}
	for _, op := range ops {
		keys[op.Key] = append(keys[op.Key], op)
	}
	for _, ops := range keys {
		slices.SortStableFunc(ops, func(a, b history.Op) int { return cmp.Compare(a.Call, b.Call) })
	}
	return keys
}

// Check tests whether ops, which must all be on key, are linearizable. It runs up to three searches for a valid order,
// so it takes at most about three times Timeout.
//
// A request that was sent and got no response is "unacknowledged": the store may or may not have applied it. It enters
// the search as an optional step, an "effect", which the search can use or leave out.
func Check(key string, ops []history.Op, o Options) Result {
	began := time.Now()
	responses := responsesOf(ops)
	unacked := unacknowledged(ops)
	ev := gatherEvidence(ops, responses)     // facts from all responses, which rule out hopeless orders early
	starts := newStartingEpochs(o.Bases, ev) // the epochs that the key's first grant can have had
	r := &rules{rememberedGrants: cmp.Or(o.RememberedGrants, math.MaxInt), starts: starts, evidence: ev}
	model := porcupineModel(r.stepWithLookahead)

	search := func(plan effectPlan) searchOutcome {
		effects := plan.effectsToTry(unacked)
		operations := porcupineOperations(responses, effects)
		status := porcupine.CheckOperationsTimeout(model, operations, o.Timeout)
		return searchOutcome{status: status, operations: operations, effects: len(effects)}
	}

	// Search 1 is the fast one. If the key's first grant is unacknowledged, its epoch is unknown, and trying every
	// possibility is slow. So assume the highest that fits. For example, keys can start at 1 or 3, and the first
	// response grants epoch 3 to C. Assume that the key started at 3, which leaves no epoch for earlier acquires.
	found := search(assumingHighestStart(ev, starts))

	// Search 2 drops that assumption if it may have caused the failure. Suppose that A and B sent unacknowledged
	// acquires before C's, and that B's retry is rejected as "lost". The store says that only of a request ID that it
	// has granted, so B had an epoch below 3. The key thus started at 1, and A and B got the epochs 1 and 2. Search 1
	// fails, because it tries B's acquire, which is proven, but leaves out A's.
	mayHaveStartedLower := starts.count() > 1 && slices.ContainsFunc(unacked, ev.provesGranted)
	if found.status == porcupine.Illegal && mayHaveStartedLower {
		found = search(assumingAnyStart(ev, starts))
	}

	result := Result{Key: key, Status: found.status, Checked: len(responses), Possible: found.effects}
	if found.status == porcupine.Illegal {
		result.explain(r, found.operations, o.Timeout) // search 3 finds out where the history goes wrong
	}
	result.Took = time.Since(began)
	return result
}

// searchOutcome is the result of one search for a valid order.
type searchOutcome struct {
	status     porcupine.CheckResult
	operations []porcupine.Operation // what the search tried to order: the responses and the effects
	effects    int
}

// unacknowledged returns the operations with an unacknowledged request, even if a retry got a response.
func unacknowledged(ops []history.Op) []history.Op {
	return slices.DeleteFunc(slices.Clone(ops), func(op history.Op) bool { return maxUnackedEffects(op) == 0 })
}

// Visualize writes porcupine's HTML visualization to path.
func (r Result) Visualize(path string) error {
	if err := porcupine.VisualizePath(r.model, r.info, path); err != nil {
		return fmt.Errorf("visualize key %q: %w", r.Key, err)
	}
	return nil
}
