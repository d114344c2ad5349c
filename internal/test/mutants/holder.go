package mutants

import "slices"

// holderShutdowns are mutants of package holder that free a key while its work may be running.
func holderShutdowns() []Mutant {
	const (
		pkg  = "./holder"
		rule = "a shutdown keeps a key for one margin if the holder cannot see its work end"
	)
	return slices.Concat(
		guardsOf(pkg, "TestShutdownKeepsKeyForMargin", rule, []guard{
			{"shutdown-frees-key-under-work", "acquire.go", "acquireOptions{unsupervised: true}", "acquireOptions{}"},
			{
				"shutdown-margin-yields-to-minimum", "internal/core/lease_calls.go",
				"if l.unsupervised {", "if l.unsupervised && l.keepUntil == 0 {",
			},
		}),
		guardsOf(pkg, "TestShutdownKeepsKeyBeforeAwaitReturns", rule, []guard{
			{"shutdown-frees-slot-under-work", "slots.go", "l.releaseOrRetry(ctx)", "l.Release(ctx)"},
		}),
	)
}
