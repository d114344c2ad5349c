package mutants

import "slices"

// edges are mutants of the places where a rule meets a clock, a slow response, a failed write or a snapshot.
func edges() []Mutant { return slices.Concat(slowResponses(), clocks(), secondCases(), fullDisks()) }

// slowResponses are mutants that count a lease from a response.
func slowResponses() []Mutant {
	fromResponse := func(call, file, old, replacement string) Mutant {
		return Mutant{
			Name:    call + "-counts-from-response",
			Rule:    "a lease counts from when its request was sent",
			Edits:   []Edit{{File: "holder/client/" + file, Old: old, New: replacement}},
			Package: "./holder/client",
			Test:    "TestSlowResponseReportsWhenItsRequestWasSent",
		}
	}
	const (
		readClocks = "\tresult.reply.renewalsSentAt = readings(x.rpc.renewals)\n"
		send       = "\tresult.reply.resp, result.grpcErr = x.rpc.do(ctx, x.conns.pinned(a.via))\n"
	)
	return []Mutant{
		fromResponse("mutation", "rpc.go", "result.SentAt = reply.sentAt", "result.SentAt = reading(r.clock)"),
		fromResponse("session", "session.go", "result.SentAt = reply.sentAt", "result.SentAt = reading(r.clock)"),
		fromResponse("batch", "call.go", readClocks+send, send+readClocks),
		{
			Name:    "wait-without-clock-counts-from-response",
			Rule:    "a waiting acquire deducts the delay of its grant for a caller that has no clock",
			Edits:   []Edit{{File: "holder/client/wait.go", Old: "result.Remaining-elapsed", New: "result.Remaining-0*elapsed"}},
			Package: "./holder/client",
			Test:    "TestSlowResponseShortensAWaitWithoutAClock",
		},
	}
}

// clocks are mutants that measure a lease on a clock that stops during a suspend.
func clocks() []Mutant {
	stops := func(user string, edit Edit, pkg, test string) Mutant {
		return Mutant{
			Name:    user + "-clock-stops-in-suspend",
			Rule:    "a lease's clock keeps running while the machine is suspended",
			Edits:   []Edit{edit},
			Package: pkg,
			Test:    test,
		}
	}
	return []Mutant{
		stops("holder",
			Edit{File: "holder/internal/clock/clock_linux.go", Old: "unix.CLOCK_BOOTTIME", New: "unix.CLOCK_MONOTONIC"},
			"./holder", "TestClockIsBootTime"),
		stops("default",
			Edit{File: "holder/config.go", Old: "c.Clock = NewClock()", New: "c.Clock = lease.NewSystemClock()"},
			"./holder", "TestClockIsBootTime"),
	}
}

// secondCases are mutants that only a rare case of their rule exposes.
func secondCases() []Mutant {
	const (
		corePackage  = "./holder/internal/core"
		peerPackage  = "./internal/consensus/peer"
		identityFile = "internal/consensus/peer/identity_change.go"
		forgetWrite  = "i.written = nil // unknown if the write fails"
	)
	return []Mutant{
		{
			Name: "late-reads-join-the-round",
			Rule: "a read is confirmed only by a round that began after it",
			Edits: []Edit{{
				File: "raftnet/readindex.go",
				Old:  "for _, done := range reads {",
				New:  "for _, done := range append(reads, r.takeAll()...) {",
			}},
			Package: "./raftnet",
			Test:    "TestConfirmNeverServesAStaleRead",
		},
		{
			Name: "history-prefix-checked-as-key",
			Rule: "the history of a prefix requires the permission for all keys with that prefix",
			Edits: []Edit{{
				File: "api/authorize_requirements.go",
				Old:  "Key: r.GetPrefix(), Prefix: true}\n\tcase *leasepb.ListRequest:",
				New:  "Key: r.GetPrefix()}\n\tcase *leasepb.ListRequest:",
			}},
			Package: "./api",
			Test:    "TestRequirementOfEveryRequest",
		},
		{
			Name:    "watch-prefix-checked-as-key",
			Rule:    "a watch of a prefix requires the permission for all keys with that prefix",
			Edits:   []Edit{{File: "api/authorize_revoke.go", Old: "need.Prefix = true", New: ""}},
			Package: "./api",
			Test:    "TestRequirementOfAPrefixIsNotMetByAKey",
		},
		{
			Name:    "identity-cached-before-write",
			Rule:    "a change of the identity counts as stored only after its write has succeeded",
			Edits:   []Edit{{File: identityFile, Old: forgetWrite, New: "i.written = raw"}},
			Package: peerPackage,
			Test:    "TestIdentityWriteIsRetried",
		},
		{
			Name:    "identity-cached-across-failed-write",
			Rule:    "after a failed write, the contents of the identity file are unknown",
			Edits:   []Edit{{File: identityFile, Old: forgetWrite, New: ""}},
			Package: peerPackage,
			Test:    "TestIdentityIsRewrittenAfterAWriteWithUnknownOutcome",
		},
		{
			Name: "session-expiry-from-before-entry",
			Rule: "a detached lease keeps the time that its session got earlier in the same entry",
			Edits: []Edit{{
				File: "fsm/session_batch.go",
				Old:  "\t\treturn b.effects.changed[i].Until, nil\n",
				New: "\t\tif end, err := b.prior.sessionEnd(id); err == nil && end != 0 {\n" +
					"\t\t\treturn end, nil\n" +
					"\t\t}\n" +
					"\t\treturn b.effects.changed[i].Until, nil\n",
			}},
			Package: "./fsm",
			Test:    "TestScenarios/detach_in_entry",
		},
		{
			Name:    "snapshot-loses-hold-off",
			Rule:    "the hold-off after a restore survives a snapshot",
			Edits:   []Edit{{File: "fsm/meta.go", Old: "uint64(r.heldUntil)", New: "uint64(r.holdOff)"}},
			Package: "./fsm",
			Test:    "TestRestoreInSteps",
		},
		{
			Name:    "renewal-of-another-epoch-counts",
			Rule:    "a response extends a lease only if it names the lease's epoch",
			Edits:   []Edit{{File: "holder/internal/core/lease_renewal.go", Old: "result.Record.Epoch != l.Epoch || ", New: ""}},
			Package: corePackage,
			Test:    "TestRenewalOfAnotherGrantIsNotCounted",
		},
		{
			Name:    "renewal-of-another-owner-counts",
			Rule:    "a response extends a lease only if it names the lease's owner",
			Edits:   []Edit{{File: "holder/internal/core/lease_renewal.go", Old: " || result.Record.Owner != c.config.Owner", New: ""}},
			Package: corePackage,
			Test:    "TestRenewalOfAnotherGrantIsNotCounted",
		},
		{
			Name:    "forgotten-lease-stays-in-session",
			Rule:    "after a forget, the holder no longer counts on the session for that lease",
			Edits:   []Edit{{File: "holder/internal/core/lease_calls.go", Old: "c.detach(l, renewalDue)", New: "_ = renewalDue"}},
			Package: corePackage,
			Test:    "TestForgetDetachesTheLease",
		},
	}
}

// fullDisks are mutants that each remove one condition under which an append may use the reserved disk space.
func fullDisks() []Mutant {
	without := func(name, condition string) Mutant {
		return Mutant{
			Name:    "reserve-used-by-" + name,
			Rule:    "on a full disk, only a leader's configuration entry may use the reserve",
			Edits:   []Edit{{File: "internal/consensus/storage/log.go", Old: condition, New: ""}},
			Package: "./internal/consensus/storage",
			Test:    "TestFullDiskAcceptsOnlyALeadersConfiguration",
		}
	}
	return []Mutant{
		without("batch", "len(logs) == 1 && "),
		without("command", "logs[0].Type == raft.LogConfiguration && "),
		without("follower", " && l.isLeader()"),
	}
}
