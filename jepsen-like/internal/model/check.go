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
	// Bases holds the epochs at which any key was retired. A key without a record starts at 1, or one above such a
	// "base": after a retirement at epoch 8, it can start at 9.
	Bases []uint64
}

// Result is the outcome for one key.
type Result struct {
	Key string
	// Status is Ok, Illegal, or Unknown after a timeout.
	Status porcupine.CheckResult
	// Checked counts the responses. Possible counts the attempts that got no response, but that the search considered
	// because they may have taken effect.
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

// Check tests whether ops, which must all be on key, are linearizable. It takes at most about three
// times Timeout.
//
// It converts the operations to porcupine's form, and searches for a valid order. If there is none, it searches
// once more to find out where the history goes wrong.
func Check(key string, ops []history.Op, o Options) Result {
	began := time.Now()
	responses := responsesOf(ops)
	// unacked has the operations that may have taken effect without a response.
	unacked := slices.DeleteFunc(slices.Clone(ops), func(op history.Op) bool { return maxUnackedEffects(op) == 0 })
	ev := gatherEvidence(ops, responses)
	starts := newStartingEpochs(o.Bases, ev)
	r := &rules{rememberedGrants: cmp.Or(o.RememberedGrants, math.MaxInt), starts: starts, evidence: ev}
	model := porcupineModel(r.stepWithLookahead)

	// If the response to the key's first grant was lost, its epoch is unknown. Suppose that keys can start at 1 or 9,
	// and the lowest epoch in any response is 10. To keep the search small, assume at first the highest start that
	// fits, 9.
	effects := assumingHighestStart(ev, starts).effectsToTry(unacked)
	operations := porcupineOperations(responses, effects)
	status := porcupine.CheckOperationsTimeout(model, operations, o.Timeout)

	// The assumption can leave too few epochs. If the retry of an acquire was rejected as lost, an earlier attempt must
	// have been granted, possibly below the assumed start. In that case, search again with every start, which is slow.
	if status == porcupine.Illegal && starts.count() > 1 && slices.ContainsFunc(unacked, ev.provesGranted) {
		effects = assumingAnyStart(ev, starts).effectsToTry(unacked)
		operations = porcupineOperations(responses, effects)
		status = porcupine.CheckOperationsTimeout(model, operations, o.Timeout)
	}

	result := Result{Key: key, Status: status, Checked: len(responses), Possible: len(effects)}
	if status == porcupine.Illegal {
		result.explain(r, operations, o.Timeout)
	}
	result.Took = time.Since(began)
	return result
}

// Visualize writes porcupine's HTML visualization to path.
func (r Result) Visualize(path string) error {
	if err := porcupine.VisualizePath(r.model, r.info, path); err != nil {
		return fmt.Errorf("visualize key %q: %w", r.Key, err)
	}
	return nil
}
