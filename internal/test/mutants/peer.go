package mutants

import "slices"

// witnesses are mutants of the rule that a node which was reported as rolled back waits for its witnesses.
func witnesses() []Mutant {
	mutant := func(name, file, old, replacement, test string) Mutant {
		return Mutant{
			Name:    name,
			Rule:    "a node that was reported as rolled back votes only when each witness has accepted it again",
			Edits:   []Edit{{File: "internal/consensus/peer/" + file, Old: old, New: replacement}},
			Package: "./internal/consensus/peer",
			Test:    test,
		}
	}
	return []Mutant{
		mutant("restart-forgets-rollback", "learn.go", "recordErr := identity.recordWitness(id)", "var recordErr error",
			"TestWitnessIsAwaitedAfterARestart"),
		mutant("any-contact-clears-rollback", "witness.go", ".ProcessNonce != identity.handshake().ProcessNonce {",
			".ProcessNonce != identity.handshake().ProcessNonce && identity.Usable() != nil {", "TestWitnessesEachWithdrawTheirReport"),
	}
}

// rollbackEvidence are mutants of package peer that lose the evidence of a rollback in some cases.
func rollbackEvidence() []Mutant {
	const pkg = "./internal/consensus/peer"
	return slices.Concat(
		guardsOf(pkg, "TestWitnessIsRecordedInEveryState", "every report of a rollback outlasts a restart", []guard{
			{
				"late-report-is-not-recorded", "learn.go",
				"recordErr := identity.recordWitness(id)",
				"var recordErr error\nif !p.mayVote { recordErr = identity.recordWitness(id) }",
			},
			{"witness-recorded-by-name", "learn.go", "identity.recordWitness(id)", "identity.recordWitness(h.ID)"},
		}),
		guardsOf(pkg, "TestFailedSystemCallFailsAChangeOfTheIdentity", "a report counts as recorded only once it is synced", []guard{
			{
				"witness-sync-error-dropped", "witness.go",
				"return errors.Join(f.Sync(), f.Close(),", "_ = f.Sync()\nreturn errors.Join(f.Close(),",
			},
		}),
		guardsOf(pkg, "TestWitnessIsClearedOnlyByItsOwnAcceptance", "a witness withdraws only its own report", []guard{
			{"witness-cleared-by-prefix", "witness.go", "return w == id })", "return strings.HasPrefix(w, id) })"},
		}),
		guardsOf(pkg, "TestRollbackIsDetectedAfterAnyNumberOfStarts", "later starts do not hide a rollback", []guard{
			{"only-latest-resume-is-compared", "rollback.go", "h.Resumed[retained-laterStarts]", "h.Resumed[retained-1]"},
		}),
	)
}
