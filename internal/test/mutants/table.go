package mutants

import "slices"

// replayTest runs the behaviors of the protocol's model against the real code. It is deterministic, and cheaper than
// trying random simulations.
const (
	specPackage = "./docs/spec"
	replayTest  = "TestReplay"
)

// Table returns all mutants.
func Table() []Mutant {
	return slices.Concat(
		rules(),
		operators(),
		leaders(),
		identities(),
		witnesses(),
		restores(),
		recoveries(),
		members(),
		versions(),
		syncs(),
		journals(),
		holders(),
		databases(),
		localCopies(),
		alarms(),
		servers(),
		health(),
		waits(),
		failovers(),
		rarePaths(),
		sessionStates(),
		holderCore(),
		holderShutdowns(),
		tokenSubjects(),
		edges(),
		coreScales(),
		stateLimits(),
		pageSizes(),
		reloadedFiles(),
		diskFaults(),
		rollbackEvidence(),
		termComparisons(),
		shortMargins(),
		lockDeadlines(),
		overlappedWrites(),
		delayedRows(),
		commitNotices(),
		guards(),
		guardFunctions(),
		owners(),
	)
}

// rules are mutants of the state machine.
//
// A leader begins its term with an "opening entry", from which it learns where the cluster clock stands. It then
// "stamps" each batch of mutations with its term and its reading of that clock.
func rules() []Mutant {
	const (
		applyFile = "fsm/apply.go"
		entryFile = "fsm/apply_entry.go"
	)
	return []Mutant{
		{
			Name: "no-term-check",
			Rule: "an entry that was stamped in one term and appended in another is rejected",
			Edits: []Edit{{
				File: entryFile,
				Old:  "if e.stamp.Term != m.term {",
				New:  "if false {",
			}},
			Test: "TestClockIgnoresTimestampFromOlderTerm",
		},
		{
			Name: "rejected-entry-moves-clock",
			Rule: "an entry rejected for its term does not advance the clock",
			Edits: []Edit{{
				File: entryFile,
				Old:  "return effects{meta: m, response: &TermError{",
				New: "m.now = max(m.now, e.stamp.Reading)\n" +
					"\t\treturn effects{meta: m, response: &TermError{",
			}},
			Test: "TestClockIgnoresTimestampFromOlderTerm",
		},
		{
			Name: "wall-clock-of-proposer",
			Rule: "an opening entry's wall time only initializes the cluster clock",
			Edits: []Edit{{
				File: entryFile,
				Old:  "\treturn effects{meta: m, response: Opened{",
				New: "\tm.now = max(m.now, lease.Instant(wallNanos(opening.Wall)))\n" +
					"\treturn effects{meta: m, response: Opened{",
			}},
			Package: specPackage,
			Test:    replayTest,
		},
		{
			Name: "constant-epoch",
			Rule: "every grant has the next epoch",
			// The second edit disables the invariant that an epoch has only one owner.
			Edits: []Edit{
				{
					File: applyFile,
					Old:  "s.record.Epoch++",
					New:  "s.record.Epoch = max(1, s.record.Epoch)",
				},
				{
					File: "fsm/write.go",
					Old:  "case sameEpoch && record.Owner != old.Owner:",
					New:  "case false:",
				},
			},
			Package: specPackage,
			Test:    replayTest,
		},
		{
			Name: "renew-for-anyone",
			Rule: "only the owner renews",
			Edits: []Edit{{
				File: applyFile,
				Old:  "return s.before != nil && s.record.Owner == s.mutation.Owner && s.record.Epoch",
				New:  "return s.before != nil && s.record.Epoch",
			}},
			Package: specPackage,
			Test:    replayTest,
		},
		{
			Name: "renew-after-the-end",
			Rule: "an expired lease is not renewed",
			Edits: []Edit{{
				File: applyFile,
				Old:  "!s.active() || s.record.Evicted {",
				New:  "s.released() || s.record.Evicted {",
			}},
			Package: specPackage,
			Test:    replayTest,
		},
		{
			Name: "renewal-leaves-no-trace",
			Rule: "a renewal is recorded in the history even if it does not extend the lease",
			Edits: []Edit{{
				File: applyFile,
				Old:  "longer := end > s.record.LeaseUntil",
				New: "longer := end > s.record.LeaseUntil\n" +
					"\tif !longer {\n" +
					"\t\treturn s.unchanged(ttl), nil\n" +
					"\t}",
			}},
			Package: specPackage,
			Test:    replayTest,
		},
	}
}

// leaders are mutants of the leader's clock and of leadership confirmation.
func leaders() []Mutant {
	const (
		termFile     = "raftnet/term.go"
		proposerFile = "raftnet/proposer.go"
		acksFile     = "raftnet/internal/raftcompat/acks.go"
	)
	return []Mutant{
		{
			Name: "clock-anchored-early",
			Rule: "the leader starts to advance the cluster clock only after the opening entry is applied",
			Edits: []Edit{
				{
					File: termFile,
					Old:  "\tentry := fsm.EncodeOpening(",
					New:  "\tanchor := n.cfg.Clock.Monotonic()\n\tentry := fsm.EncodeOpening(",
				},
				{
					File: termFile,
					Old:  "anchor: n.cfg.Clock.Monotonic()}",
					New:  "anchor: anchor}",
				},
			},
			Test: "TestClockIgnoresDelayedTermOpening",
		},
		{
			Name: "batch-stamped-when-it-opens",
			Rule: "a batch is stamped only after its last mutation was added",
			// The edits read the clock when a batch begins, and pass that time on to its stamp.
			Edits: []Edit{
				{
					File: proposerFile,
					Old:  "type proposer struct {\n",
					New:  "type proposer struct {\n\topened time.Duration\n",
				},
				{
					File: proposerFile,
					Old:  "\t\tif !p.mayPipeline() {\n",
					New: "\t\tif p.opened == 0 {\n" +
						"\t\t\tp.opened = p.cfg.Clock.Monotonic()\n" +
						"\t\t\t}\n" +
						"\t\tif !p.mayPipeline() {\n",
				},
				{
					File: proposerFile,
					Old:  "\t\tp.proposeEntry()\n",
					New:  "\t\tp.proposeEntry(p.opened)\n\t\tp.opened = 0\n",
				},
				{
					File: proposerFile,
					Old:  "func (p *proposer) proposeEntry() {",
					New:  "func (p *proposer) proposeEntry(opened time.Duration) {",
				},
				{
					File: proposerFile,
					Old:  "leading.reading(p.cfg.Clock.Monotonic()), Term",
					New:  "leading.reading(opened), Term",
				},
			},
			Test: "TestBatchTimestampFollowsLastMutation",
		},
		{
			Name: "no-tick-before-a-read",
			Rule: "a read commits the clock before it reports a lease as expired",
			Edits: []Edit{{
				File: "api/read_consistency.go",
				Old:  "case found.unchangedAt(leaderTime):",
				New:  "case true:",
			}},
			Test: "TestReadOfExpiredLeaseSurvivesFailover",
		},
		{
			Name: "older-responses-confirm",
			Rule: "only responses to requests sent after a read confirm it",
			Edits: []Edit{{
				File: acksFile,
				Old:  "a.term == b.Term && a.sent > b.after",
				New:  "a.term == b.Term",
			}},
			Test: "TestReadFromDeposedLeaderIsNotStale",
		},
		{
			Name: "verify-leader-confirms",
			Rule: "raft's VerifyLeader does not prove leadership",
			Edits: []Edit{{
				File: "raftnet/readindex.go",
				Old:  "err := r.runRound(heartbeatsDue)",
				New:  "err := r.await(r.ctx, r.raft.VerifyLeader())",
			}},
			Test: "TestReadIgnoresEarlierHeartbeatResponses",
		},
		{
			Name: "heartbeat-fast-path",
			Rule: "heartbeats go through raft's main loop",
			Edits: []Edit{{
				File: "raftnet/internal/raftcompat/fastpath.go",
				Old:  "func (t noFastPaths) SetHeartbeatHandler(func(raft.RPC)) {}",
				New:  "func (t noFastPaths) SetHeartbeatHandler(f func(raft.RPC)) { t.Transport.SetHeartbeatHandler(f) }",
			}},
			Test: "TestHeartbeatDuringAppendKeepsEntryTerm",
		},
	}
}

// identities are mutants of node identity.
func identities() []Mutant {
	const (
		verifyFile     = "internal/consensus/peer/verify.go"
		bootstrapFile  = "internal/consensus/peer/bootstrap.go"
		membershipFile = "internal/consensus/peer/membership.go"
	)
	return []Mutant{
		{
			Name: "wiped-disk-accepted",
			Rule: "a wiped disk under an old name is another member",
			// A wiped disk has a new incarnation (the ID of a data directory), and has lost its count of starts.
			// Four edits ignore the incarnation, and the last one ignores the history of starts.
			Edits: []Edit{
				{
					File: membershipFile,
					Old:  "ok && initial.Incarnation == incarnation {",
					New:  "ok && initial.Incarnation != \"\" {",
				},
				{
					File: membershipFile,
					Old:  "return ok && member.Incarnation == incarnation",
					New:  "return ok && member.Incarnation != \"\"",
				},
				{
					File: verifyFile,
					Old:  "case h.Incarnation != member.Incarnation:",
					New:  "case false && h.Incarnation != member.Incarnation:",
				},
				{
					File: "internal/consensus/peer/bootstrap_existing.go",
					Old:  "&& own.Incarnation == b.identity.Incarnation",
					New:  "&& own.Incarnation != \"\"",
				},
				{
					File: "internal/consensus/peer/rollback.go",
					Old:  "case h.StartCount < seen.StartCount:",
					New:  "case true:\n\t\treturn \"\"\n\tcase false:",
				},
			},
			Test: "TestWipedNodeFormsNoQuorum",
		},
		{
			Name: "bootstrapped-by-a-quorum",
			Rule: "bootstrap requires a handshake between every pair of initial members",
			// ids are the members that are still missing. The edit ignores them if they are a minority.
			Edits: []Edit{
				{
					File: bootstrapFile,
					Old:  "\tslices.Sort(ids)\n",
					New:  "\tif 2*len(ids) < len(b.addrs) {\n\t\treturn nil\n\t}\n",
				},
			},
			Test: "TestWipedQuorumCannotBootstrap",
		},
		{
			Name: "replaced-node-votes-for-its-name",
			Rule: "a replacement node has a new raft ID",
			Edits: []Edit{{
				File: verifyFile,
				Old:  "if m := p.membership(); m.Exists() && m.ServerID(h.ID, h.Incarnation) != id {",
				New:  "if false {",
			}},
			Test: "TestReplacedNodesDoNotVoteForTheirNames",
		},
	}
}

// holders are mutants of the holder's deadline.
func holders() []Mutant {
	return []Mutant{
		{
			Name: "counted-from-the-receipt",
			Rule: "a holder measures a lease from the request, not the response",
			Edits: []Edit{{
				File: "holder/internal/core/lease.go",
				Old:  "return reported",
				New:  "return c.now",
			}},
			Test: "TestAcquireDeadlineIgnoresResponseDelay",
		},
		{
			Name: "counted-without-what-remains",
			Rule: "a holder uses the result's remaining time, not the requested TTL",
			Edits: []Edit{{
				File: "holder/internal/core/lease.go",
				Old:  "min(result.Remaining, call.TTL)",
				New:  "call.TTL",
			}},
			Package: specPackage,
			Test:    replayTest,
		},
	}
}
