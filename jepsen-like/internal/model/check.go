package model

import (
	"cmp"
	"fmt"
	"html"
	"math"
	"slices"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// Options configures [Check].
type Options struct {
	// Timeout limits the search for one key; 0 means no limit.
	Timeout time.Duration
	// RememberedGrants is for how many of a key's latest grants the store remembers the request ID. If it is 0,
	// the store remembers all.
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
	// Checked counts the responses, and Possible the effects that the search considered for operations without a
	// response ("indeterminate" ones).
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
	inputs, unacked := prepare(ops)
	bases := append([]uint64{0}, o.Bases...)
	slices.Sort(bases)
	r := &rules{evidence: gatherEvidence(inputs), rememberedGrants: o.RememberedGrants, bases: bases, lookahead: true}

	// The response to the key's first grant may be lost, which leaves its epoch unknown. To keep the search small,
	// assume at first that the key started at the highest epoch that fits the responses. With the bases 0, 3 and 8, and
	// 6 as the lowest epoch seen, that is 4.
	const neverRetired, highestBase = 0, 0
	r.evidence.firstEpoch = max(1, r.evidence.startingEpoch(neverRetired, bases, highestBase))
	r.evidence.mayBeRetired = slices.ContainsFunc(ops, func(op history.Op) bool { return op.Kind.Op() == lease.OpRetire })

	result := Result{Key: key, Checked: len(inputs)}
	operations := r.porcupineOperations(inputs, unacked)
	result.Status = porcupine.CheckOperationsTimeout(r.porcupineModel(), operations, o.Timeout)
	if result.Status == porcupine.Illegal && len(bases) > 1 && slices.ContainsFunc(unacked, r.evidence.provesGranted) {
		// That assumption may be wrong, because a rejected retry proves a grant whose response was lost, and
		// that grant may have had a lower epoch. So search again with every starting epoch, which is slow.
		r.evidence.firstEpoch = 1
		r.tryAllBases = true
		operations = r.porcupineOperations(inputs, unacked)
		result.Status = porcupine.CheckOperationsTimeout(r.porcupineModel(), operations, o.Timeout)
	}

	result.Possible = len(operations) - len(inputs) - 1 // the 1 is the endOfHistory marker
	if result.Status == porcupine.Illegal {
		result.explain(r.withoutLookahead(), operations, o.Timeout)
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

// prepare returns the operations whose responses must be checked, and those with an attempt that was not
// acknowledged. A retried operation can be in both lists.
func prepare(ops []history.Op) (inputs []*input, unacked []history.Op) {
	var logTimes []int64
	for _, op := range ops {
		if hasCheckedResponse(op) {
			in := inputOf(op)
			inputs = append(inputs, in)
			if hasLogTime(op) {
				logTimes = append(logTimes, in.clock)
			}
		}
		if maxUnackedEffects(op) != 0 {
			unacked = append(unacked, op)
		}
	}

	// An operation's rank is the number of mutations with an earlier time.
	slices.Sort(logTimes)
	for _, in := range inputs {
		in.rank, _ = slices.BinarySearch(logTimes, in.clock)
	}
	return inputs, unacked
}

// porcupineOperations builds porcupine's input, in which each operation has a time of call and of return.
//
// Porcupine must place every operation, but an indeterminate one may have had no effect. So it gets a return at
// the end of time, and a marker follows the last response. The model treats whatever is placed after that
// marker as having no effect.
func (r *rules) porcupineOperations(inputs []*input, unacked []history.Op) []porcupine.Operation {
	clients := map[string]int{}
	clientID := func(name string) int {
		if _, known := clients[name]; !known {
			clients[name] = len(clients)
		}
		return clients[name]
	}
	var operations []porcupine.Operation
	lastReturn := int64(0)
	for _, in := range inputs {
		lastReturn = max(lastReturn, int64(in.op.Return))
		operations = append(operations, porcupine.Operation{
			ClientId: clientID(in.op.Client),
			Input:    in,
			Output:   in.op.Outcome,
			Call:     int64(in.op.Call),
			Return:   int64(in.op.Return),
		})
	}

	// Add a copy of each indeterminate operation for each time that it may take effect, and for each epoch at
	// which it may start the key.
	for _, op := range unacked {
		for range r.evidence.effectsToTry(op, maxUnackedEffects(op)) {
			for basesToSkip := range r.startingEpochCount(op) {
				in := inputOf(op)
				in.role = indeterminate
				in.basesToSkip = basesToSkip
				operations = append(operations, porcupine.Operation{
					ClientId: clientID(op.Client + " (no response)"),
					Input:    in,
					Output:   history.Unknown,
					Call:     int64(op.Call),
					Return:   math.MaxInt64,
				})
			}
		}
	}

	return append(operations, porcupine.Operation{
		ClientId: clientID("end of history"),
		Input:    &input{role: endOfHistory},
		Output:   history.OK,
		Call:     lastReturn + 1,
		Return:   math.MaxInt64,
	})
}

// startingEpochCount returns how many bases to try for an indeterminate op, in case it creates the key's
// record. The highest is enough, unless op is known to have been granted, or this is the second search of [Check]. Each
// base gets a copy of op. The copies share a request ID, so at most one of them is granted.
func (r *rules) startingEpochCount(op history.Op) int {
	if r.evidence.provesGranted(op) || (op.Kind == history.Acquire && r.tryAllBases) {
		return len(r.bases)
	}
	return 1
}

// porcupineModel adapts the rules to the library's interface.
func (r *rules) porcupineModel() porcupine.Model {
	return porcupine.Model{
		Init: func() any { return initial() },
		Step: func(s, in, _ any) (bool, any) {
			next, ok := r.step(s.(state), in.(*input))
			return ok, next
		},
		Equal:             func(a, b any) bool { return a.(state).equal(b.(state)) },
		Hash:              func(s any) uint64 { return s.(state).hash() },
		DescribeOperation: func(in, _ any) string { return in.(*input).describe() },
		// porcupine does not escape states, unlike operations.
		DescribeState: func(s any) string { return html.EscapeString(s.(state).String()) },
	}
}
