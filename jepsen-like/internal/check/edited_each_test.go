package check_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/leasenode/leasenode/jepsen-like/internal/check"
)

// Each rule within a checker must report a violation independently.
func TestEachRuleReportsViolations(t *testing.T) {
	cases := editedHistories()
	for name, texts := range map[string]map[string]string{
		"epochs": {
			"two owners of one epoch":            "has two owners",
			"grant of another owner":             "returned another owner's grant",
			"granted twice":                      "was granted twice",
			"shared by two requests":             "was granted to two requests",
			"granted twice to one attempt":       "was granted twice",
			"shared by two requests without ids": "was granted to two requests",
			"decreases":                          "epoch decreased",
			"skipped everywhere":                 "was skipped",
			"owner without acquiring":            "without a matching acquire",
			"local view without a grant":         "which was not granted",
			"two holders report one epoch":       "both reported epoch",
			"wrong owner in the final record":    "in the final record",
		},
		"floor": {
			"decreases": "decreased", "above the epoch": "is above epoch", "never requested": "without a matching forget", "decreases in the final record": "in the final record",
		},
		"stale-reads": {
			"epoch of the future": "that was granted later", "epoch never granted": "was not granted", "other owner": "with an owner other than",
			"floor without a forget": "a floor that was never set", "expiry without an operation": "that no operation produced", "expiry without an event": "that matches no event",
			"expired early": "0 ms remaining, but", "too much remains": "ms remaining, but",
		},
		"fencing": {
			"duplicate sequence number": "duplicate or missing sequence number", "zero sequence number": "duplicate or missing sequence number", "a newer token is rejected": "was rejected",
			"one holder's writes out of order": "has an earlier time than", "older after newer": "the resource accepted token", "never granted": "which was not granted",
		},
		"clock": {
			"a local view before its grant": "held from", "a write before its grant": "wrote at", "an event too early": "received",
			"decreases after an event": "decreased", "lease ends early": "early",
		},
		"durability": {
			"a grant is lost": "acknowledged, but lost", "a holder's grant is lost": "held epoch 2", "duplicate key": "duplicate final records",
			"final expiry without an event": "has no matching event", "a renewal is lost": "acknowledged, but lost",
		},
		"local-views": {
			"after a release": "saw the lease end", "past expiry on the cluster clock": "longer than any response", "beyond any possible response": "longer than any response",
		},
	} {
		for what, text := range texts {
			run := goodRun()
			cases[name][what](&run)
			found := check.Run(run, check.Options{}).Check(name)
			if !slices.ContainsFunc(found.Violations, func(v check.Violation) bool { return strings.Contains(v.Text, text) }) {
				t.Errorf("%s, %s: no violation contains %q: %+v", name, what, text, found.Violations)
			}
		}
	}
}
