package mutants

import "slices"

// scales are mutants that are correct for typical values, and wrong for large or unusual ones.
func scales() []Mutant {
	const rule = "safety does not depend on the size of a TTL, an epoch or a page"
	return slices.Concat(
		guardsOf("./holder/internal/core", "TestCoreMatchesModel", rule, []guard{
			{"long-margin-is-capped", "timing.go", "return end - t.Margin }", "return end - min(t.Margin, time.Minute) }"},
			{"session-counts-requested-ttl", "session_renewal.go", "end(sent, result.Remaining)", "end(sent, c.config.TTL)"},
			{"long-page-is-read-in-part", "session_renewal.go", "key := range keys {", "key := range keys[:min(len(keys), 1000)] {"},
			{
				"large-epochs-compare-inexactly", "lease_renewal.go",
				"result.Record.Epoch != l.Epoch", "float64(result.Record.Epoch) != float64(l.Epoch)",
			},
		}),
		guardsOf("./fsm", "TestEverySequenceInOneEntryMatchesModel", rule, []guard{
			{"keep-ignores-time-from-session", "apply.go", "now.Add(keep))", "now.Add(min(keep, s.before.ttl)))"},
		}),
		guardsOf("./proxy/internal/tenantdb/internal/local", "TestCaptureFollowsRandomWritesAndCheckpoints", rule, []guard{
			{"capture-assumes-page-size", "capture.go", "int64(number-1)*s.state.pageSize()", "int64(number-1)*4096"},
		}),
	)
}
