package mutants

// waits are mutants of wait queues and handoffs.
func waits() []Mutant {
	const (
		handoff = "raftnet/waitqueue_outcome.go"
		wait    = "holder/client/wait.go"
		long    = "TestHandoffDeadlineUsesGrantedPoll"
		later   = "TestCanceledGrantIsKeptForRetriedPoll"
	)
	return []Mutant{
		{
			Name: "grant-goes-to-latest-poll",
			Rule: "a grant is delivered only to the poll in its entry",
			Edits: []Edit{{
				File: handoff,
				Old:  "\t\tqs.respondLocked(p, outcome)\n\t\tw.delivery.delivered = true\n",
				New: "\t\tif latest := w.newestPoll(); latest != nil {\n" +
					"\t\t\tp = latest\n" +
					"\t\t}\n" +
					"\t\tqs.respondLocked(p, outcome)\n" +
					"\t\tw.delivery.delivered = true\n",
			}},
			Test: long,
		},
		{
			Name: "wait-counted-from-the-receipt",
			Rule: "a waiter measures its lease from the request, not the response",
			Edits: []Edit{{
				File: wait,
				Old:  "result.SentAt = e.sentAt",
				New:  "result.SentAt = w.clock.Monotonic()",
			}},
			Test: long,
		},
		{
			Name: "wait-counted-from-the-newest-poll",
			Rule: "a waiter measures its lease from the poll that was granted",
			Edits: []Edit{
				{
					File: wait,
					Old:  "// when to stop waiting\n",
					New:  "// when to stop waiting\n\tnewest time.Duration\n",
				},
				{
					File: wait,
					Old:  "\tw.schedule.budget.noteSent(p)\n",
					New:  "\tw.schedule.budget.noteSent(p)\n\tw.newest = w.clock.Monotonic()\n",
				},
				{
					File: wait,
					Old:  "result.SentAt = e.sentAt",
					New:  "result.SentAt = w.newest",
				},
			},
			Test: long,
		},
		{
			Name: "given-back-though-told",
			Rule: "a grant delivered to a later poll is not released",
			Edits: []Edit{{
				File: "raftnet/waitqueue_undelivered.go",
				Old:  "d.missed != nil && !d.delivered && !d.plainAcquire",
				New:  "d.missed != nil && !d.plainAcquire",
			}},
			Test: later,
		},
		{
			Name: "given-back-though-claimed",
			Rule: "a grant that another acquire can observe is not released",
			Edits: []Edit{{
				File: "raftnet/waitqueue_undelivered.go",
				Old:  "d.missed != nil && !d.delivered && !d.plainAcquire",
				New:  "d.missed != nil && !d.delivered",
			}},
			Package: "./raftnet",
			Test:    "TestOvertakenAcquireKeepsItsWaitersGrant",
		},
	}
}

// failovers are mutants of the failure detector.
func failovers() []Mutant {
	return []Mutant{
		{
			Name: "suspicion-is-enough",
			Rule: "a leader is replaced only if a quorum suspects it",
			Edits: []Edit{{
				File: "raftnet/internal/failover/campaign.go",
				Old:  "t = d.tallyLocked(s)",
				New:  "t = d.tallyLocked(s)\nif s.Leader != \"\" {\nt.voters = 1\n}",
			}},
			Test: "TestRejectedLinkCausesNoElection",
		},
	}
}
