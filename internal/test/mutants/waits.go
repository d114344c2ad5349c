package mutants

// waits are mutants of wait queues and handoffs.
//
// A client that waits for a key sends a series of acquire requests, its "polls". If a poll is canceled just as it is
// granted, the leader releases the lease again, unless the client can have learned of the grant in another way.
func waits() []Mutant {
	const (
		outcomeFile     = "raftnet/waitqueue_outcome.go"
		waitFile        = "holder/client/wait.go"
		deadlineTest    = "TestHandoffDeadlineUsesGrantedPoll"
		retriedPollTest = "TestCanceledGrantIsKeptForRetriedPoll"
	)
	return []Mutant{
		{
			Name: "grant-goes-to-latest-poll",
			Rule: "a grant is delivered only to the poll for which it was proposed",
			Edits: []Edit{{
				File: outcomeFile,
				Old:  "\t\tqs.respondLocked(p, outcome)\n\t\tw.delivery.delivered = true\n",
				New: "\t\tif latest := w.newestPoll(); latest != nil {\n" +
					"\t\t\tp = latest\n" +
					"\t\t}\n" +
					"\t\tqs.respondLocked(p, outcome)\n" +
					"\t\tw.delivery.delivered = true\n",
			}},
			Test: deadlineTest,
		},
		{
			Name: "wait-counted-from-the-receipt",
			Rule: "a waiter measures its lease from the request, not the response",
			Edits: []Edit{{
				File: waitFile,
				Old:  "result.SentAt = e.sentAt",
				New:  "result.SentAt = w.clock.Monotonic()",
			}},
			Test: deadlineTest,
		},
		{
			Name: "wait-counted-from-the-newest-poll",
			Rule: "a waiter measures its lease from the poll that was granted",
			// The edits add a field, set it whenever a poll is sent, and measure the lease from it.
			Edits: []Edit{
				{
					File: waitFile,
					Old:  "// when to stop waiting\n",
					New:  "// when to stop waiting\n\tnewest time.Duration\n",
				},
				{
					File: waitFile,
					Old:  "\tnumber := w.polls.add(conn.addr)\n",
					New:  "\tnumber := w.polls.add(conn.addr)\n\tw.newest = w.clock.Monotonic()\n",
				},
				{
					File: waitFile,
					Old:  "result.SentAt = e.sentAt",
					New:  "result.SentAt = w.newest",
				},
			},
			Test: deadlineTest,
		},
		{
			Name: "given-back-though-told",
			Rule: "a grant delivered to a later poll is not released",
			Edits: []Edit{{
				File: "raftnet/waitqueue_undelivered.go",
				Old:  "d.missed != nil && !d.delivered && !d.plainAcquire",
				New:  "d.missed != nil && !d.plainAcquire",
			}},
			Test: retriedPollTest,
		},
		{
			Name: "given-back-though-claimed",
			Rule: "a grant that a non-waiting acquire may return is not released",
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
			// While there is a leader, the node counts as the only voter, and so is a quorum by itself.
			Edits: []Edit{{
				File: "raftnet/internal/failover/campaign.go",
				Old:  "t = d.tallyLocked(s)",
				New:  "t = d.tallyLocked(s)\nif s.Leader != \"\" {\nt.voters = 1\n}",
			}},
			Test: "TestRejectedLinkCausesNoElection",
		},
	}
}
