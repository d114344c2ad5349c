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
	// RememberedGrants is how many grants of a key the store remembers, with their
	// request ids, the current one included; 0 is all.
	RememberedGrants int
	// Bases holds the possible base epochs, besides 0, for a key without a record: those at which
	// any key was retired.
	Bases []uint64
}

// Result is the outcome for one key.
type Result struct {
	Key string
	// Status is Ok, Illegal, or Unknown after a timeout.
	Status porcupine.CheckResult
	// Checked counts the responses, and Possible the indeterminate effects that the search
	// considered.
	Checked, Possible int
	// Stuck holds, for an Illegal key, the operations outside the longest valid order, sorted by
	// return time.
	Stuck []history.Op
	// After describes the key at the end of that order.
	After string
	// Took is how long the search took.
	Took time.Duration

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
func Check(key string, ops []history.Op, o Options) Result {
	began := time.Now()
	inputs, extra := prepare(ops)
	bases := append([]uint64{0}, o.Bases...)
	slices.Sort(bases)
	r := &rules{evidence: gather(inputs), remembered: o.RememberedGrants, bases: bases, lookahead: true}
	r.evidence.first = max(1, r.evidence.beginning(0, bases, 0))
	r.evidence.retires = slices.ContainsFunc(ops, func(op history.Op) bool { return op.Kind.Op() == lease.OpRetire })

	result := Result{Key: key, Checked: len(inputs)}
	operations := r.schedule(inputs, extra)
	result.Status = porcupine.CheckOperationsTimeout(r.porcupine(), operations, o.Timeout)
	if result.Status == porcupine.Illegal && len(bases) > 1 && slices.ContainsFunc(extra, r.evidence.isRemembered) {
		// A remembered grant may need other unobserved grants before and after it. Searching for
		// those is expensive and rarely necessary.
		r.evidence.first = 1
		r.anyBeginning = true
		operations = r.schedule(inputs, extra)
		result.Status = porcupine.CheckOperationsTimeout(r.porcupine(), operations, o.Timeout)
	}

	result.Possible = len(operations) - len(inputs) - 1 // without the end of the history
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

// prepare returns the ranked responses and the operations with indeterminate effects.
func prepare(ops []history.Op) (inputs []*input, extra []history.Op) {
	var instants []int64
	for _, op := range ops {
		if checked(op) {
			in := inputOf(op)
			inputs = append(inputs, in)
			if instantKnown(op) {
				instants = append(instants, in.now)
			}
		}
		if mayHaveActed(op) != 0 {
			extra = append(extra, op)
		}
	}
	slices.Sort(instants)
	for _, in := range inputs {
		in.rank, _ = slices.BinarySearch(instants, in.now)
	}
	return inputs, extra
}

// schedule builds porcupine's input: the responses, an operation that never returns for each
// indeterminate effect of extra, and a marker for the end of the history.
func (r *rules) schedule(inputs []*input, extra []history.Op) []porcupine.Operation {
	clients := map[string]int{}
	client := func(name string) int {
		if _, known := clients[name]; !known {
			clients[name] = len(clients)
		}
		return clients[name]
	}
	var operations []porcupine.Operation
	last := int64(0)
	for _, in := range inputs {
		last = max(last, int64(in.op.Return))
		operations = append(operations, porcupine.Operation{
			ClientId: client(in.op.Client),
			Input:    in,
			Output:   in.op.Outcome,
			Call:     int64(in.op.Call),
			Return:   int64(in.op.Return),
		})
	}

	for _, op := range extra {
		for range r.evidence.worthwhile(op, mayHaveActed(op)) {
			for skip := range r.beginnings(op) {
				in := inputOf(op)
				in.part = possible
				in.skip = skip
				operations = append(operations, porcupine.Operation{
					ClientId: client(op.Client + " (no response)"),
					Input:    in,
					Output:   history.Unknown,
					Call:     int64(op.Call),
					Return:   math.MaxInt64,
				})
			}
		}
	}

	return append(operations, porcupine.Operation{
		ClientId: client("end of history"),
		Input:    &input{part: endOfHistory},
		Output:   history.OK,
		Call:     last + 1,
		Return:   math.MaxInt64,
	})
}

// beginnings returns how many starting epochs to try for an indeterminate op. At most one takes
// effect, because the request ID is remembered.
func (r *rules) beginnings(op history.Op) int {
	if r.evidence.isRemembered(op) || op.Kind == history.Acquire && r.anyBeginning {
		return len(r.bases)
	}
	return 1
}

func (r *rules) porcupine() porcupine.Model {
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
