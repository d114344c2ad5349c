package mutants

import "slices"

// termComparisons are mutants of package raftcompat that compare terms in only one direction.
func termComparisons() []Mutant {
	const pkg = "./raftnet/internal/raftcompat"
	return slices.Concat(
		guardsOf(pkg, "TestSnapshotDeletesConflictingEntries", "a snapshot replaces a log of any other term", []guard{
			{
				"snapshot-keeps-log-of-later-term", "snapshot_store.go",
				"entry.Term != meta.Term", "entry.Term < meta.Term",
			},
		}),
		guardsOf(pkg, "TestUnknownCandidateNeedsANewerLog", "an unknown candidate needs a newer log", []guard{
			{"candidate-of-earlier-term-is-ahead", "stats.go", "ownTerm < term ||", "ownTerm != term ||"},
		}),
	)
}
