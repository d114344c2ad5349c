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
			"two owners of one":                "has two owners",
			"another's grant":                  "returned another owner's grant",
			"granted twice":                    "was granted twice",
			"one for two attempts":             "was granted to two requests",
			"granted twice to one attempt":     "was granted twice",
			"one for two attempts without ids": "was granted to two requests",
			"back":                             "epoch decreased",
			"one for nobody":                   "was skipped",
			"owner without acquiring":          "without a matching acquire",
			"belief without a grant":           "which was not granted",
			"belief of two":                    "both reported epoch",
			"another in the record":            "in the final record",
		},
		"floor": {
			"back": "decreased", "above the epoch": "is above epoch", "asked by nobody": "without a matching forget", "back in the last record": "in the final record",
		},
		"stale-reads": {
			"epoch of the future": "that was granted later", "epoch never granted": "was not granted", "other owner": "with an owner other than",
			"floor that nobody set": "a floor that was never set", "end that nobody made": "that no operation produced", "end that no watcher was told": "that matches no event",
			"over before its end": "0 ms remaining, but", "too much remains": "ms remaining, but",
		},
		"fencing": {
			"one number twice": "duplicate or missing sequence number", "no number": "duplicate or missing sequence number", "a newer one is refused": "was rejected",
			"a holder's in another order": "has an earlier time than", "older after newer": "the resource accepted token", "never granted": "which was not granted",
		},
		"clock": {
			"a belief before its grant": "held from", "a write before its grant": "wrote at", "an event too early": "received",
			"back after an event": "decreased", "lease ends early": "early",
		},
		"durability": {
			"a grant is lost": "acknowledged, but lost", "a holder's grant is lost": "held epoch 2", "a key is there twice": "duplicate final records",
			"an end that no watcher was told": "has no matching event", "a renewal is lost": "acknowledged, but lost",
		},
		"local-views": {
			"after a release": "saw the lease end", "after its end on the clock": "longer than any response", "after what can have been told": "longer than any response",
		},
	} {
		for what, text := range texts {
			run := goodRun()
			cases[name][what](&run)
			found := check.Run(run, check.Options{}).Check(name)
			if !slices.ContainsFunc(found.Violations, func(v check.Violation) bool { return strings.Contains(v.Text, text) }) {
				t.Errorf("%s, %s: none tells %q: %+v", name, what, text, found.Violations)
			}
		}
	}
}
