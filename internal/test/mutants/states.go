package mutants

// states are mutants of state handoff.
func states() []Mutant {
	const (
		pkg     = "./holder/statestore"
		open    = "holder/statestore/open.go"
		publish = "holder/statestore/publish.go"
		sweep   = "holder/statestore/gc.go"
	)
	return []Mutant{
		{
			Name: "state-without-an-opening",
			Rule: "a new owner pins its starting checkpoint, so that late uploads are ignored",
			Edits: []Edit{{
				File: open,
				Old:  "if _, err := s.put(ctx, s.marker, h, nil); err != nil {",
				New:  "if false {",
			}},
			Package: pkg,
			Test:    "TestRandomRuns",
		},
		{
			Name: "state-opened-unconfirmed",
			Rule: "Open confirms the lease after storing the open marker",
			Edits: []Edit{{
				File: open,
				Old:  "return checkpoint, s.confirm(ctx)",
				New:  "return checkpoint, s.lease.Check()",
			}},
			Package: pkg,
			Test:    "TestOpenRejectsFormerOwner",
		},
		{
			Name: "state-forgotten-and-restored",
			Rule: "state at or below the forgotten floor is erased",
			Edits: []Edit{{
				File: open,
				Old:  "r.epoch > s.lease.ForgottenAtEpoch() && ",
				New:  "",
			}},
			Package: pkg,
			Test:    "TestForgottenStateIsNotRestored",
		},
		{
			Name: "state-acknowledged-unchecked",
			Rule: "a checkpoint is acknowledged only if the lease is held after the upload",
			Edits: []Edit{{
				File: publish,
				Old:  "return s.publishError(LeaseEnded, leaseErr)",
				New:  "return nil",
			}},
			Package: pkg,
			Test:    "TestTakeoverDuringUpload",
		},
		{
			Name: "state-unknown-is-not-published",
			Rule: "an upload without a response may have succeeded",
			Edits: []Edit{{
				File: publish,
				Old:  "maybeStored = true",
				New:  "maybeStored = false",
			}},
			Package: pkg,
			Test:    "TestRandomRuns",
		},
		{
			Name: "state-of-an-earlier-run",
			Rule: "an older generation cannot publish under the same lease",
			Edits: []Edit{{
				File: publish,
				Old:  "newer != s.marker.generation {",
				New:  "false {",
			}},
			Package: pkg,
			Test:    "TestReopenInvalidatesOlderState",
		},
		{
			Name: "state-reopened-during-an-upload",
			Rule: "a checkpoint is acknowledged only if the state was not reopened during the upload",
			Edits: []Edit{{
				File: publish,
				Old:  "conflict != nil {",
				New:  "false {",
			}},
			Package: pkg,
			Test:    "TestRandomInterleavingsUnderOneLease",
		},
		{
			Name: "state-swept-unconfirmed",
			Rule: "garbage collection runs only if later owners will see the newest checkpoint",
			Edits: []Edit{{
				File: sweep,
				Old:  "s.confirm(ctx)",
				New:  "s.lease.Check()",
			}},
			Package: pkg,
			Test:    "TestGarbageCollectRejectsFormerOwner",
		},
		{
			Name: "state-swept-with-the-rest",
			Rule: "garbage collection retains the newest checkpoint, even from an older epoch",
			Edits: []Edit{{
				File: sweep,
				Old:  "kept := []ref{newest, s.marker}",
				New:  "kept := []ref{s.marker}",
			}},
			Package: pkg,
			Test:    "TestRandomRuns",
		},
	}
}
