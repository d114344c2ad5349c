package mutants

// OperatorFaults names the simulation of operator faults. Like [Seeds], it runs with many random seeds.
const OperatorFaults = "TestOperatorFaults"

// members are mutants of membership changes. A learner is a member that receives the log, but has no vote yet.
func members() []Mutant {
	return []Mutant{
		{
			Name: "membership-not-adopted",
			Rule: "a newer membership in a handshake is adopted",
			Edits: []Edit{{
				File: "internal/consensus/peer/port_membership.go",
				Old:  "if !p.membership().precedes(m) {",
				New:  "if true {",
			}},
			Test: "TestRemovedNodeExitsAtEveryStart",
		},
		{
			Name: "membership-not-stored",
			Rule: "a membership is on the disk before it is used",
			Edits: []Edit{{
				File: "internal/consensus/peer/port_membership.go",
				Old:  "err := p.cfg.Identity.update(m);",
				New:  "err := error(nil);",
			}},
			Test: "TestRemovedNodeExitsAtEveryStart",
		},
		{
			Name: "progress-not-compared",
			Rule: "a node stops if it restarts at a lower log index than it has reported to another member",
			Edits: []Edit{{
				File: "internal/consensus/peer/rollback.go",
				Old:  "resumed < seen.Progress {",
				New:  "false {",
			}},
			Test: OperatorFaults,
		},
		{
			Name: "promoted-without-its-entry",
			Rule: "a learner gets no vote before it has the entry that added it",
			Edits: []Edit{{
				File: "raftnet/memberchange.go",
				Old:  "case matched < configIndex:",
				New:  "case false && matched < configIndex:",
			}},
			Test: "TestLearnerIsNotPromotedUntilCaughtUp",
		},
		{
			Name: "learners-confirm-reads",
			Rule: "only voters count toward the quorum that confirms the leader for a read",
			Edits: []Edit{{
				File: "raftnet/replica.go",
				Old:  "if m.Voter {",
				New:  "if true {",
			}},
			Test: "TestLearnersConfirmNoRead",
		},
		{
			Name: "committed-voters-confirm-reads",
			Rule: "the quorum for a read comes from the latest membership, even if that is not committed yet",
			Edits: []Edit{{
				File: "raftnet/replica.go",
				Old:  "for _, m := range r.Members() {\n\t\tif m.Voter {",
				New: "_, c := r.raft.Committed.Get()\n" +
					"\tfor _, m := range c.Servers {\n" +
					"\t\tif m.Suffrage == raft.Voter {",
			}},
			Test: "TestUncommittedPromotionChangesQuorum",
		},
	}
}

// versions are mutants of version negotiation. The "entry version" is the format of log entries that the cluster uses.
func versions() []Mutant {
	return []Mutant{
		{
			Name: "newer-entries-accepted",
			Rule: "operations that need a newer entry version are rejected",
			Edits: []Edit{{
				File: "raftnet/replica.go",
				Old:  "settings.EntryVersion >= version {",
				New:  "settings.EntryVersion > 0 {",
			}},
			Package: "./raftnet",
			Test:    "TestUnsupportedOperationIsRejected",
		},
		{
			Name: "version-raised-without-learners",
			Rule: "the entry version is raised only when learners support it too",
			Edits: []Edit{{
				File: "internal/consensus/peer/versions.go",
				Old:  "lowest = min(lowest, p.supportedLocked(m))",
				New:  "if !m.Learner {\n\t\t\tlowest = min(lowest, p.supportedLocked(m))\n\t\t}",
			}},
			Test: "TestUpgradeWaitsForLearner",
		},
		{
			Name: "snapshot-in-version-of-binary",
			Rule: "a snapshot or backup has the entry version of its state",
			Edits: []Edit{{
				File: "fsm/meta.go",
				Old:  "max(m.settings.EntryVersion, MinEntryVersion)",
				New:  "uint64(EntryVersion)",
			}},
			Package: "./fsm",
			Test:    "TestSnapshotAndBackupFollowTheEntryVersion",
		},
		{
			Name: "limit-of-the-program",
			Rule: "the state machine uses the replicated limits, not the binary's defaults",
			Edits: []Edit{{
				File: "fsm/apply.go",
				Old:  "keys >= s.batch.meta.settings.MaxKeys:",
				New:  "keys >= DefaultSettings().MaxKeys:",
			}},
			Package: "./fsm",
			Test:    "TestScenarios",
		},
	}
}
