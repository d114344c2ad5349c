package mutants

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
