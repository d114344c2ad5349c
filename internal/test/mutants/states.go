package mutants

// states are mutants of package statestore, which passes a key's state from one owner to the next.
//
// An owner uploads its state as "checkpoints". The next owner calls Open, which stores an "open marker" that names the
// checkpoint from which it starts. Each further Open under the same lease begins a new "generation".
func states() []Mutant {
	const (
		pkg         = "./holder/statestore"
		openFile    = "holder/statestore/open.go"
		publishFile = "holder/statestore/publish.go"
		gcFile      = "holder/statestore/gc.go"
	)
	return []Mutant{
		{
			Name: "state-without-an-opening",
			Rule: "a new owner pins its starting checkpoint, so that late uploads are ignored",
			Edits: []Edit{{
				File: openFile,
				Old:  "_, err := s.put(ctx, s.marker, h, nil)",
				New:  "var err error",
			}},
			Package: pkg,
			Test:    "TestRandomRuns",
		},
		{
			Name: "state-opened-unconfirmed",
			Rule: "Open confirms the lease after storing the open marker",
			Edits: []Edit{{
				File: openFile,
				Old:  "return checkpoint, s.confirmNoSuccessor(ctx)",
				New:  "return checkpoint, s.lease.Check()",
			}},
			Package: pkg,
			Test:    "TestOpenRejectsFormerOwner",
		},
		{
			Name: "state-forgotten-and-restored",
			Rule: "state from an epoch that was declared erased is not restored",
			Edits: []Edit{{
				File: openFile,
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
				File: publishFile,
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
				File: publishFile,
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
				File: publishFile,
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
				File: publishFile,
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
				File: gcFile,
				Old:  "s.confirmNoSuccessor(ctx)",
				New:  "s.lease.Check()",
			}},
			Package: pkg,
			Test:    "TestGarbageCollectRejectsFormerOwner",
		},
		{
			Name: "state-swept-with-the-rest",
			Rule: "garbage collection retains the newest checkpoint, even from an older epoch",
			Edits: []Edit{{
				File: gcFile,
				Old:  "kept := []ref{newest, s.marker}",
				New:  "kept := []ref{s.marker}",
			}},
			Package: pkg,
			Test:    "TestRandomRuns",
		},
	}
}
