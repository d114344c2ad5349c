package mutants

import "slices"

// The replay of the model's behaviors is deterministic, and cheaper than a search through seeds.
const spec, replay = "./docs/spec", "TestReplay"

// Table returns all mutants.
func Table() []Mutant {
	return slices.Concat(rules(), operators(), leaders(), identities(), members(), versions(), holders(), states(), waits(), failovers(), rarePaths(),
		sessionStates(), holderCore(), overlappedWrites())
}

// rules are mutants of the state machine.
func rules() []Mutant {
	const file = "fsm/apply.go"
	return []Mutant{
		{
			Name: "no-term-check", Rule: "an entry whose stamp and log terms do not match is rejected",
			Edits: []Edit{{file, "if e.stamp.Term != m.term {", "if false {"}},
			Test:  "TestClockIgnoresTimestampFromOlderTerm",
		},
		{
			Name: "rejected-entry-moves-clock", Rule: "an entry rejected for its term does not advance the clock",
			Edits: []Edit{{file, "return effects{meta: m, response: &TermError{", "m.now = max(m.now, e.stamp.Reading)\n\t\treturn effects{meta: m, response: &TermError{"}},
			Test:  "TestClockIgnoresTimestampFromOlderTerm",
		},
		{
			Name: "wall-clock-of-proposer", Rule: "an opening entry's wall time only initializes the cluster clock",
			Edits:   []Edit{{file, "\treturn effects{meta: m, response: Opened{", "\tm.now = max(m.now, lease.Instant(wallNanos(opening.Wall)))\n\treturn effects{meta: m, response: Opened{"}},
			Package: spec, Test: replay,
		},
		{
			Name: "constant-epoch", Rule: "every grant has the next epoch",
			Edits: []Edit{
				{file, "s.record.Epoch++", "s.record.Epoch = max(1, s.record.Epoch)"},
				{"fsm/write.go", "case c.before != nil && record.Epoch == old.Epoch && record.Owner != old.Owner:", "case false:"},
			},
			Package: spec, Test: replay,
		},
		{
			Name: "renew-for-anyone", Rule: "only the owner renews",
			Edits:   []Edit{{file, "return s.before != nil && s.record.Owner == s.mutation.Owner && s.record.Epoch", "return s.before != nil && s.record.Epoch"}},
			Package: spec, Test: replay,
		},
		{
			Name: "renew-after-the-end", Rule: "an expired lease is not renewed",
			Edits:   []Edit{{file, "if !s.unreleased() || s.record.ExpiredAt(s.batch.meta.now) || s.record.Evicted {", "if !s.unreleased() || s.record.Evicted {"}},
			Package: spec, Test: replay,
		},
		{
			Name: "renewal-leaves-no-trace", Rule: "a renewal is recorded in the history even if it does not extend the lease",
			Edits:   []Edit{{file, "longer := end > s.record.LeaseUntil", "longer := end > s.record.LeaseUntil\n\tif !longer {\n\t\treturn s.unchanged(ttl), nil\n\t}"}},
			Package: spec, Test: replay,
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
			Name: "clock-anchored-early", Rule: "the leader anchors its clock only after the opening entry is applied",
			Edits: []Edit{
				{lead, "\tentry := fsm.EncodeOpening(", "\tanchor := n.cfg.Clock.Monotonic()\n\tentry := fsm.EncodeOpening("},
				{lead, "anchor: n.cfg.Clock.Monotonic()}", "anchor: anchor}"},
			},
			Test: "TestClockIgnoresDelayedTermOpening",
		},
		{
			Name: "batch-stamped-when-it-opens", Rule: "the reading is taken after the last mutation has joined",
			Edits: []Edit{
				{propose, "\tvar linger <-chan time.Time\n", "\tvar linger <-chan time.Time\n\tvar opened time.Duration\n"},
				{propose, "\t\t\tif !p.mayPipeline() {\n", "\t\t\tif opened == 0 {\n\t\t\t\topened = p.cfg.Clock.Monotonic()\n\t\t\t}\n\t\t\tif !p.mayPipeline() {\n"},
				{propose, "\t\t\tp.proposeEntry()\n", "\t\t\tp.proposeEntry(opened)\n\t\t\topened = 0\n"},
				{propose, "func (p *proposer) proposeEntry() {", "func (p *proposer) proposeEntry(opened time.Duration) {"},
				{propose, "l.reading(p.cfg.Clock.Monotonic()), Term", "l.reading(opened), Term"},
			},
			Test: "TestBatchTimestampFollowsLastMutation",
		},
		{
			Name: "no-tick-before-a-read", Rule: "a read commits the clock before it reports a lease as expired",
			Edits: []Edit{{"api/read.go", "case result.consistentAt(reading):", "case true:"}},
			Test:  "TestReadOfExpiredLeaseSurvivesFailover",
		},
		{
			Name: "older-responses-confirm", Rule: "only responses to requests sent after a read confirm it",
			Edits: []Edit{{acks, "a.term == b.Term && a.sent > b.after", "a.term == b.Term"}},
			Test:  "TestReadFromDeposedLeaderIsNotStale",
		},
		{
			Name: "verify-leader-confirms", Rule: "raft's VerifyLeader does not prove leadership",
			Edits: []Edit{{"raftnet/readindex.go", "err := r.runBarrier(prompt)", "err := r.await(r.ctx, r.raft.VerifyLeader())"}},
			Test:  "TestReadIgnoresEarlierHeartbeatResponses",
		},
		{
			Name: "heartbeat-fast-path", Rule: "heartbeats go through raft's main loop",
			Edits: []Edit{{"raftnet/internal/raftcompat/fastpath.go", "func (t noFastPaths) SetHeartbeatHandler(func(raft.RPC)) {}", "func (t noFastPaths) SetHeartbeatHandler(f func(raft.RPC)) { t.Transport.SetHeartbeatHandler(f) }"}},
			Test:  "TestHeartbeatDuringAppendKeepsEntryTerm",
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
			Name: "wiped-disk-accepted", Rule: "a wiped disk under an old name is another member",
			Edits: []Edit{
				{membership, "ok && initial.Incarnation == incarnation {", "ok && initial.Incarnation != \"\" {"},
				{membership, "return ok && member.Incarnation == incarnation", "return ok && member.Incarnation != \"\""},
				{verify, "case h.Incarnation != member.Incarnation:", "case false && h.Incarnation != member.Incarnation:"},
				{bootstrap, "&& own.Incarnation == b.identity.Incarnation:", "&& own.Incarnation != \"\":"},
				{"internal/consensus/peer/rollback.go", "case h.StartCount < seen.StartCount:", "case true:\n\t\treturn \"\"\n\tcase false:"},
			},
			Test: "TestWipedNodeFormsNoQuorum",
		},
		{
			Name: "bootstrapped-by-a-quorum", Rule: "bootstrap requires a handshake between every pair of initial members",
			Edits: []Edit{
				{bootstrap, "\tslices.Sort(ids)\n", "\tif 2*len(ids) < len(b.list) {\n\t\treturn nil\n\t}\n"},
			},
			Test: "TestWipedQuorumCannotBootstrap",
		},
		{
			Name: "replaced-node-votes-for-its-name", Rule: "a replacement node has a new raft ID",
			Edits: []Edit{{verify, "if m := p.membership(); m.Exists() && m.ServerID(h.ID, h.Incarnation) != id {", "if false {"}},
			Test:  "TestReplacedNodesDoNotVoteForTheirNames",
		},
	}
}

// holders are mutants of the holder's deadline.
func holders() []Mutant {
	return []Mutant{
		{
			Name: "counted-from-the-receipt", Rule: "a holder measures a lease from the request, not the response",
			Edits: []Edit{{"holder/internal/core/lease.go", "return reported", "return c.now"}},
			Test:  "TestAcquireDeadlineIgnoresResponseDelay",
		},
		{
			Name: "counted-without-what-remains", Rule: "a holder uses the result's remaining time, not the requested TTL",
			Edits:   []Edit{{"holder/internal/core/lease.go", "min(result.Remaining, call.TTL)", "call.TTL"}},
			Package: spec, Test: replay,
		},
	}
}
