package mutants

import "slices"

// The replay of the model's behaviors is deterministic, and cheaper than a search through seeds.
const spec, replay = "./docs/spec", "TestReplay"

// Table returns all mutants.
func Table() []Mutant {
	return slices.Concat(rules(), renewals(), operators(), leaders(), identities(), members(), versions(), holders(), states(), waits(), failovers(), rarePaths())
}

// rules are mutants of the state machine.
func rules() []Mutant {
	const file = "fsm/apply.go"
	return []Mutant{
		{
			Name: "no-term-check", Rule: "an entry stamped in another term than the log's is refused",
			Edits: []Edit{{file, "if e.stamp.Term != m.term {", "if false {"}},
			Test:  "TestALeaderThatComesBack",
		},
		{
			Name: "refused-entry-moves-clock", Rule: "what is refused because of its term does not move the clock",
			Edits: []Edit{{file, "return effects{meta: m, response: &TermError{", "m.now = max(m.now, e.stamp.Reading)\n\t\treturn effects{meta: m, response: &TermError{"}},
			Test:  "TestALeaderThatComesBack",
		},
		{
			Name: "wall-clock-of-proposer", Rule: "the wall time of an opening counts only where the state has no clock yet",
			Edits:   []Edit{{file, "\t\treturn effects{meta: m, response: Opened{", "\t\tm.now = max(m.now, lease.Instant(wallNanos(e.opening.Wall)))\n\t\treturn effects{meta: m, response: Opened{"}},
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
			Name: "renew-after-the-end", Rule: "a lease that is over is not renewed",
			Edits:   []Edit{{file, "if !s.current() || s.record.ExpiredAt(s.batch.meta.now) || s.record.Evicted {", "if !s.current() || s.record.Evicted {"}},
			Package: spec, Test: replay,
		},
		{
			Name: "renewal-leaves-no-trace", Rule: "a renewal that does not make the lease longer is in the history",
			Edits:   []Edit{{file, "longer := end > s.record.LeaseUntil", "longer := end > s.record.LeaseUntil\n\tif !longer {\n\t\treturn s.unchanged(ttl), nil\n\t}"}},
			Package: spec, Test: replay,
		},
	}
}

// leaders are mutants of how a leader keeps the clock and proves that it leads.
func leaders() []Mutant {
	const (
		lead    = "raftnet/term.go"
		propose = "raftnet/propose.go"
		acks    = "raftnet/internal/raftcompat/acks.go"
	)
	return []Mutant{
		{
			Name: "clock-anchored-early", Rule: "the leader's clock is noted only after the opening's answer",
			Edits: []Edit{
				{lead, "\tentry := fsm.EncodeOpening(", "\tanchor := n.cfg.Clock.Monotonic()\n\tentry := fsm.EncodeOpening("},
				{lead, "anchor: n.cfg.Clock.Monotonic()}", "anchor: anchor}"},
			},
			Test: "TestAnOpeningThatComesLate",
		},
		{
			Name: "batch-stamped-when-it-opens", Rule: "the reading is taken after the last mutation has joined",
			Edits: []Edit{
				{propose, "\tvar linger <-chan time.Time\n", "\tvar linger <-chan time.Time\n\tvar opened time.Duration\n"},
				{propose, "\t\t\tif !n.mayPipeline() {\n", "\t\t\tif opened == 0 {\n\t\t\t\topened = n.cfg.Clock.Monotonic()\n\t\t\t}\n\t\t\tif !n.mayPipeline() {\n"},
				{propose, "\t\t\tn.proposeEntry()\n", "\t\t\tn.proposeEntry(opened)\n\t\t\topened = 0\n"},
				{propose, "func (n *Node) proposeEntry() {", "func (n *Node) proposeEntry(opened time.Duration) {"},
				{propose, "l.reading(n.cfg.Clock.Monotonic()), Term", "l.reading(opened), Term"},
			},
			Test: "TestABatchThatWaits",
		},
		{
			Name: "no-tick-before-a-read", Rule: "a read that calls a lease over writes the clock first",
			Edits: []Edit{{"api/read.go", "case result.consistentAt(reading):", "case true:"}},
			Test:  "TestAReadThatCallsALeaseOver",
		},
		{
			Name: "earlier-answers-confirm", Rule: "only answers to requests sent after the read count (trap C)",
			Edits: []Edit{{acks, "a.term == b.Term && a.sent > b.after", "a.term == b.Term"}},
			Test:  "TestADeposedLeaderIsRead",
		},
		{
			Name: "verify-leader-confirms", Rule: "raft's VerifyLeader is no proof (trap C)",
			Edits: []Edit{{"raftnet/readindex.go", "err := n.runBarrier(prompt)", "err := n.await(n.ctx, n.raft.VerifyLeader())"}},
			Test:  "TestADeposedLeaderIsAskedToVerify",
		},
		{
			Name: "heartbeat-fast-path", Rule: "heartbeats go through raft's main loop (trap B)",
			Edits: []Edit{{"raftnet/internal/raftcompat/fastpath.go", "func (t noFastPaths) SetHeartbeatHandler(func(raft.RPC)) {}", "func (t noFastPaths) SetHeartbeatHandler(f func(raft.RPC)) { t.Transport.SetHeartbeatHandler(f) }"}},
			Test:  "TestAHeartbeatInTheMidst",
		},
	}
}

// identities are mutants of who a node is.
func identities() []Mutant {
	const (
		admission  = "internal/consensus/peer/admission.go"
		bootstrap  = "internal/consensus/peer/bootstrap.go"
		membership = "internal/consensus/peer/membership.go"
	)
	return []Mutant{
		{
			Name: "wiped-disk-accepted", Rule: "a wiped disk under an old name is another member",
			Edits: []Edit{
				{membership, "ok && initial.Incarnation == incarnation {", "ok && initial.Incarnation != \"\" {"},
				{membership, "return ok && member.Incarnation == incarnation", "return ok && member.Incarnation != \"\""},
				{admission, "case h.Incarnation != member.Incarnation:", "case false && h.Incarnation != member.Incarnation:"},
				{bootstrap, "&& own.Incarnation == b.identity.Incarnation:", "&& own.Incarnation != \"\":"},
				{"internal/consensus/peer/rollback.go", "case h.StartCount < seen.StartCount:", "case true:\n\t\treturn \"\"\n\tcase false:"},
			},
			Test: "TestAWipedNodeComesBack",
		},
		{
			Name: "founded-by-a-majority", Rule: "a cluster is founded only when all have met all",
			Edits: []Edit{
				{bootstrap, "\tslices.Sort(ids)\n", "\tif 2*len(ids) < len(b.list) {\n\t\treturn nil\n\t}\n"},
			},
			Test: "TestAWipedMajority",
		},
		{
			Name: "replaced-node-votes-for-its-name", Rule: "a node that has replaced a member is another server to raft",
			Edits: []Edit{{admission, "if m := p.membership(); m.Exists() && m.ServerID(h.ID, h.Incarnation) != id {", "if false {"}},
			Test:  "TestReplacedNodesDoNotVoteForTheirNames",
		},
	}
}

// holders are mutants of how a holder counts.
func holders() []Mutant {
	return []Mutant{
		{
			Name: "counted-from-the-receipt", Rule: "a holder counts from the send, not from the answer",
			Edits: []Edit{{"holder/attempts.go", "sent = result.SentAt", "sent = h.clock.Monotonic()"}},
			Test:  "TestAnAnswerThatComesLate",
		},
		{
			Name: "counted-without-what-remains", Rule: "a holder counts what the answer says remains, not the ttl that it asked for",
			Edits:   []Edit{{"holder/acquire.go", "min(result.Remaining, q.req.TTL)", "q.req.TTL"}},
			Package: spec, Test: replay,
		},
	}
}
