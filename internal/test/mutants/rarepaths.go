package mutants

// rarePaths are mutants of replication and snapshots. Each restores a former bug, which
// random simulations reach only with tiny limits or with injected failures.
func rarePaths() []Mutant {
	return []Mutant{
		{
			Name: "commit-beyond-the-request",
			Rule: "a follower commits only entries that are known to match the leader's log",
			// The second edit makes the leader mistake a follower's full disk for a log mismatch.
			Edits: []Edit{
				{
					File: "raftnet/internal/raftcompat/append.go",
					Old:  "r.LeaderCommitIndex = min(r.LeaderCommitIndex, last)",
					New:  "",
				},
				{
					File: "raftnet/internal/raftcompat/backoff.go",
					Old:  "if resp.Success || resp.NoRetryBackoff || resp.Term > args.Term {",
					New:  "if true {",
				},
			},
			Test:  Seeds,
			Check: "committed",
		},
		{
			Name: "snapshot-does-not-match",
			Rule: "the entries in a follower's snapshot count as matching the leader's log",
			Edits: []Edit{{
				File: "raftnet/internal/raftcompat/append.go",
				Old:  "compacted && r.PrevLogEntry <= applied",
				New:  "compacted && false",
			}},
			// Seeds reach this too rarely: a request has to be retried at the boundary of a snapshot.
			Package: "./raftnet",
			Test:    "TestEntriesAtTheSnapshotBoundaryCanBeRetried",
		},
		{
			Name: "transfer-never-times-out",
			Rule: "a snapshot transfer without progress is aborted",
			Edits: []Edit{{
				File: "internal/consensus/peer/stall_receiver.go",
				Old:  "if !idle {",
				New:  "if false {",
			}},
			Package: "./internal/consensus/peer",
			Test:    "TestRequestWithoutProgressTimesOut",
		},
		{
			Name: "transfer-has-a-deadline",
			Rule: "a request on a slow link may take any time while it makes progress",
			Edits: []Edit{{
				File: "internal/consensus/peer/stall_sender.go",
				Old:  "}\n\t\t_ = c.SetReadDeadline(time.Now().Add(c.timeout))",
				New:  "}",
			}},
			Package: "./internal/consensus/peer",
			Test:    "TestRequestWithProgressNeverTimesOut",
		},
		{
			Name: "leader-need-not-commit",
			Rule: "a leader that responds to pings but commits nothing is replaced",
			Edits: []Edit{{
				File: "raftnet/health.go",
				Old:  "committing = m.commitWait.at(m.Term(), committed)",
				New:  "",
			}},
			Test:  Seeds,
			Check: "progress",
		},
		{
			Name: "failed-candidate-goes-first",
			Rule: "a node that has failed to lead lets the others campaign",
			Edits: []Edit{{
				File: "raftnet/internal/failover/poll.go",
				Old:  "case r.Attempts != d.candidacy.attempts:",
				New:  "case false:",
			}},
			Test:  "TestCandidateThatCanOnlyPingYields",
			Check: "progress",
		},
		{
			Name: "handover-waits-for-the-suspect",
			Rule: "a slow leader's own latency does not extend the pause of a leadership transfer",
			Edits: []Edit{{
				File: "raftnet/leadertransfer.go",
				Old:  "t.monitor.handoverTimeout()",
				New:  "t.monitor.roundTimeout(id)",
			}},
			Test:  "TestFailedTransferDoesNotStopWrites",
			Check: "progress",
		},
		{
			Name: "start-waits-for-all-members",
			Rule: "a silent member does not delay the start of a node that has reached a quorum",
			Edits: []Edit{{
				File: "internal/consensus/peer/contact.go",
				Old:  "return reached > voters/2",
				New:  "return reached == voters",
			}},
			Test:  "TestSilentMemberDoesNotDelayStart",
			Check: "progress",
		},
		{
			Name: "snapshot-holds-a-transaction",
			Rule: "a snapshot holds no read transaction while raft waits",
			// The edits begin a transaction with the snapshot, and keep it open until Release.
			Edits: []Edit{
				{
					File: "fsm/snapshot.go",
					Old:  "\tf.releaseFile(s)\n\treturn snapshot{",
					New: "\ttx, _ := s.store.begin()\n" +
						"\treturn snapshot{release: func() { tx.close(); f.releaseFile(s) }, ",
				},
				{
					File: "fsm/snapshot.go",
					Old:  "type snapshot struct {",
					New:  "type snapshot struct {\n\trelease func()",
				},
				{
					File: "fsm/snapshot.go",
					Old:  "func (snapshot) Release() {}",
					New:  "func (s snapshot) Release() { s.release() }",
				},
			},
			Test:  Seeds,
			Check: "hang",
		},
	}
}
