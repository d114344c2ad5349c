package mutants

import "slices"

// stateLimits are mutants of package fsm that are wrong only near the limit of a rule.
func stateLimits() []Mutant {
	const pkg = "./fsm"
	return slices.Concat(
		guardsOf(pkg, "TestEverySequenceInOneEntryMatchesModel", "a delayed release counts the time that a session has given", []guard{
			{"keep-ignores-time-from-session", "apply.go", "now.Add(keep))", "now.Add(min(keep, s.before.ttl)))"},
		}),
		guardsOf(pkg, "TestKeyIsTakenUntilItsLastNanosecond", "a key is taken for exactly the time that was granted", []guard{
			{
				"last-millisecond-is-free", "apply.go",
				"case !s.record.ExpiredAt(now):", "case s.record.RemainingAt(now) >= time.Millisecond:",
			},
			{
				"hold-off-in-whole-seconds", "restore_apply.go",
				"m.now.Add(m.restore.holdOff)", "m.now.Add(m.restore.holdOff.Truncate(time.Second))",
			},
		}),
		guardsOf(pkg, "TestOnlyTheExactCallerHoldsALease", "names of different lengths differ", []guard{
			{
				"owner-matches-by-prefix", "apply.go",
				"s.record.Owner == s.mutation.Owner",
				"fmt.Sprintf(\"%.*s\", len(s.mutation.Owner), s.record.Owner) == s.mutation.Owner",
			},
		}),
		guardsOf(pkg, "TestStampOfAnyOtherTermIsRejected", "an entry counts only in the term of its stamp", []guard{
			{"later-stamp-accepted", "apply_entry.go", "e.stamp.Term != m.term", "e.stamp.Term < m.term"},
		}),
	)
}
