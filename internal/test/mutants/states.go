package mutants

// states are mutants of how the state of a key is handed from owner to owner.
func states() []Mutant {
	const (
		pkg     = "./holder/statestore"
		open    = "holder/statestore/open.go"
		publish = "holder/statestore/publish.go"
		sweep   = "holder/statestore/gc.go"
	)
	return []Mutant{
		{
			Name: "state-without-an-opening", Rule: "an owner that begins fixes with which image, before anything that arrives later",
			Edits:   []Edit{{open, "if _, err := s.put(ctx, h, nil); err != nil {", "if false {"}},
			Package: pkg, Test: "TestRandomRuns",
		},
		{
			Name: "state-opened-unconfirmed", Rule: "an owner begins only if it had the lease when its opening was there",
			Edits:   []Edit{{open, "return checkpoint, s.confirm(ctx)", "return checkpoint, s.lease.Check()"}},
			Package: pkg, Test: "TestAFormerOwnerOpensNothing",
		},
		{
			Name: "state-forgotten-and-restored", Rule: "what was written at the forgotten floor or below is erased",
			Edits:   []Edit{{open, "r.epoch > s.lease.ForgottenAtEpoch() && ", ""}},
			Package: pkg, Test: "TestForgottenStateIsNotRestored",
		},
		{
			Name: "state-acknowledged-unchecked", Rule: "an image counts only if the lease was held when it was there",
			Edits:   []Edit{{publish, "return reject(LeaseEnded, err)", "return nil"}},
			Package: pkg, Test: "TestATakeoverDuringAnUpload",
		},
		{
			Name: "state-unknown-is-not-published", Rule: "an upload without an answer may arrive",
			Edits:   []Edit{{publish, "outcome = Unknown", "outcome = NotPublished"}},
			Package: pkg, Test: "TestRandomRuns",
		},
		{
			Name: "state-of-an-earlier-run", Rule: "what an earlier run publishes under the same lease does not count",
			Edits:   []Edit{{publish, "newer != s.marker.generation {", "false {"}},
			Package: pkg, Test: "TestTwoStatesOfOneLease",
		},
		{
			Name: "state-reopened-during-an-upload", Rule: "an image counts only if the state was not opened again before it was stored",
			Edits:   []Edit{{publish, "case conflict != nil:", "case false:"}},
			Package: pkg, Test: "TestRandomInterleavingsUnderOneLease",
		},
		{
			Name: "state-swept-unconfirmed", Rule: "a sweep deletes only if later owners are known to see the newest image",
			Edits:   []Edit{{sweep, "s.confirm(ctx)", "s.lease.Check()"}},
			Package: pkg, Test: "TestAFormerOwnerSweepsNothing",
		},
		{
			Name: "state-swept-with-the-rest", Rule: "a sweep leaves the newest image, also of an earlier epoch",
			Edits:   []Edit{{sweep, "kept := []ref{newest, s.marker}", "kept := []ref{s.marker}"}},
			Package: pkg, Test: "TestRandomRuns",
		},
	}
}
