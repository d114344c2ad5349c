package check

import (
	"fmt"
	"runtime"
	"strings"
	"sync"

	"github.com/anishathalye/porcupine"

	"github.com/leasenode/leasenode/jepsen-like/internal/model"
)

// linearizable searches, for each key, for an order of the operations that explains all responses. It runs up
// to GOMAXPROCS searches at a time, and returns their results for the report.
func linearizable(s *subject, result *checkResult) []model.Result {
	results := make([]model.Result, len(s.fullyRecordedKeys))
	slots := make(chan struct{}, runtime.GOMAXPROCS(0))
	var searches sync.WaitGroup
	for i, key := range s.fullyRecordedKeys {
		slots <- struct{}{}
		searches.Go(func() {
			results[i] = model.Check(key, s.ops[key], model.Options{
				Timeout:          s.options.PerKey,
				RememberedGrants: s.options.RetainedGrants,
				Bases:            s.bases,
			})
			<-slots
		})
	}

	searches.Wait()
	for _, r := range results {
		result.Examined += r.Checked
		switch r.Status {
		case porcupine.Illegal:
			result.violation(notLinearizable(r))
		case porcupine.Unknown:
			result.inconclusive("%q: search timed out after %v with %d operations",
				r.Key, r.Took.Round(s.options.PerKey/100), r.Checked+r.Possible)
		}
	}
	return results
}

// notLinearizable describes the longest valid prefix and the first operations that cannot follow it.
func notLinearizable(r model.Result) Violation {
	const shown = 3
	if len(r.Stuck) == 0 {
		return Violation{Key: r.Key, Text: "not linearizable"}
	}
	stuck := r.Stuck[:min(shown, len(r.Stuck))]
	lines := make([]string, len(stuck))
	for i, op := range stuck {
		lines[i] = model.Describe(op)
	}
	// The first operation is the cause; the others are often consequences.
	v := opViolation(fmt.Sprintf(
		"not linearizable: the longest valid order has %d of %d responses and ends in state (%s); cannot linearize: %s",
		r.Checked-len(r.Stuck), r.Checked, r.After, strings.Join(lines, "; ")), stuck...)
	v.From, v.Until = span(stuck[0])
	return v
}
