package mutants

import "slices"

// The replay of the model's behaviors is deterministic, and cheaper than a search through seeds.
const spec, replay = "./docs/spec", "TestReplay"

// Table returns all mutants.
func Table() []Mutant {
	return slices.Concat(
		rules(),
		operators(),
		leaders(),
		identities(),
		members(),
		versions(),
		holders(),
		states(),
		waits(),
		failovers(),
		rarePaths(),
		sessionStates(),
		holderCore(),
		overlappedWrites(),
	)
}

// rules are mutants of the state machine.
func rules() []Mutant {
	const (
		file  = "fsm/apply.go"
		entry = "fsm/apply_entry.go"
	)
	return []Mutant{
		{
			Name: "no-term-check",
			Rule: "an entry whose stamp and log terms do not match is rejected",
			Edits: []Edit{{
				File: entry,
				Old:  "if e.stamp.Term != m.term {",
				New:  "if false {",
			}},
			Test: "TestClockIgnoresTimestampFromOlderTerm",
		},
		{
			Name: "rejected-entry-moves-clock",
			Rule: "an entry rejected for its term does not advance the clock",
			Edits: []Edit{{
				File: entry,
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
				File: entry,
				Old:  "\treturn effects{meta: m, response: Opened{",
				New: "\tm.now = max(m.now, lease.Instant(wallNanos(opening.Wall)))\n" +
					"\treturn effects{meta: m, response: Opened{",
			}},
			Package: spec,
			Test:    replay,
		},
		{
			Name: "constant-epoch",
			Rule: "every grant has the next epoch",
			Edits: []Edit{
				{
					File: file,
					Old:  "s.record.Epoch++",
					New:  "s.record.Epoch = max(1, s.record.Epoch)",
				},
				{
					File: "fsm/write.go",
					Old:  "case sameEpoch && record.Owner != old.Owner:",
					New:  "case false:",
				},
			},
			Package: spec,
			Test:    replay,
		},
		{
			Name: "renew-for-anyone",
			Rule: "only the owner renews",
			Edits: []Edit{{
				File: file,
				Old:  "return s.before != nil && s.record.Owner == s.mutation.Owner && s.record.Epoch",
				New:  "return s.before != nil && s.record.Epoch",
			}},
			Package: spec,
			Test:    replay,
		},
		{
			Name: "renew-after-the-end",
			Rule: "an expired lease is not renewed",
			Edits: []Edit{{
				File: file,
				Old:  "!s.active() || s.record.Evicted {",
				New:  "s.released() || s.record.Evicted {",
			}},
			Package: spec,
			Test:    replay,
		},
		{
			Name: "renewal-leaves-no-trace",
			Rule: "a renewal is recorded in the history even if it does not extend the lease",
			Edits: []Edit{{
				File: file,
				Old:  "longer := end > s.record.LeaseUntil",
				New: "longer := end > s.record.LeaseUntil\n" +
					"\tif !longer {\n" +
					"\t\treturn s.unchanged(ttl), nil\n" +
					"\t}",
			}},
			Package: spec,
			Test:    replay,
		},
	}
}

// leaders are mutants of the leader's clock and of leadership confirmation.
func leaders() []Mutant {
	const (
		lead    = "raftnet/term.go"
		propose = "raftnet/proposer.go"
		acks    = "raftnet/internal/raftcompat/acks.go"
	)
	return []Mutant{
		{
			Name: "clock-anchored-early",
			Rule: "the leader anchors its clock only after the opening entry is applied",
			Edits: []Edit{
				{
					File: lead,
					Old:  "\tentry := fsm.EncodeOpening(",
					New:  "\tanchor := n.cfg.Clock.Monotonic()\n\tentry := fsm.EncodeOpening(",
				},
				{
					File: lead,
					Old:  "anchor: n.cfg.Clock.Monotonic()}",
					New:  "anchor: anchor}",
				},
			},
			Test: "TestClockIgnoresDelayedTermOpening",
		},
		{
			Name: "batch-stamped-when-it-opens",
			Rule: "the reading is taken after the last mutation has joined",
			Edits: []Edit{
				{
					File: propose,
					Old:  "type proposer struct {\n",
					New:  "type proposer struct {\n\topened time.Duration\n",
				},
				{
					File: propose,
					Old:  "\t\tif !p.mayPipeline() {\n",
					New: "\t\tif p.opened == 0 {\n" +
						"\t\t\tp.opened = p.cfg.Clock.Monotonic()\n" +
						"\t\t\t}\n" +
						"\t\tif !p.mayPipeline() {\n",
				},
				{
					File: propose,
					Old:  "\t\tp.proposeEntry()\n",
					New:  "\t\tp.proposeEntry(p.opened)\n\t\tp.opened = 0\n",
				},
				{
					File: propose,
					Old:  "func (p *proposer) proposeEntry() {",
					New:  "func (p *proposer) proposeEntry(opened time.Duration) {",
				},
				{
					File: propose,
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
				File: acks,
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
				Old:  "err := r.runBarrier(prompt)",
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
		verify     = "internal/consensus/peer/verify.go"
		bootstrap  = "internal/consensus/peer/bootstrap.go"
		membership = "internal/consensus/peer/membership.go"
	)
	return []Mutant{
		{
			Name: "wiped-disk-accepted",
			Rule: "a wiped disk under an old name is another member",
			Edits: []Edit{
				{
					File: membership,
					Old:  "ok && initial.Incarnation == incarnation {",
					New:  "ok && initial.Incarnation != \"\" {",
				},
				{
					File: membership,
					Old:  "return ok && member.Incarnation == incarnation",
					New:  "return ok && member.Incarnation != \"\"",
				},
				{
					File: verify,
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
			Edits: []Edit{
				{
					File: bootstrap,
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
				File: verify,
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
			Package: spec,
			Test:    replay,
		},
	}
}
