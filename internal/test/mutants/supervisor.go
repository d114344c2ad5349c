package mutants

import "slices"

// shortMargins are mutants of package supervisor that let a command outlive a short lease.
func shortMargins() []Mutant {
	const pkg = "./cmd/leasenode/internal/supervisor"
	return slices.Concat(
		guardsOf(pkg, "TestDeadlineIsExactAtEveryTTL", "the guard kills the command when its grace period ends", []guard{
			{
				"guard-grace-has-a-minimum", "deadline.go",
				"d.heldUntil + d.grace", "d.heldUntil + max(d.grace, 50*time.Millisecond)",
			},
		}),
		guardsOf(pkg, "TestGuardAndBackstopFitInEveryMargin", "lock replaces a guard that hangs within the margin", []guard{
			{"backstop-has-a-minimum", "spawn.go", "c.Margin * 3 / 4", "max(c.Margin*3/4, 100_000_000)"},
		}),
	)
}
