package mutants

import "cmp"

// holderCore are mutants of the holder's core. A rule in camel case is one of the models in docs/spec.
// Unless they name a test, the property test of the core catches them.
func holderCore() []Mutant {
	const dir = "holder/internal/core"
	const (
		core           = dir + "/core.go"
		leases         = dir + "/lease.go"
		leaseCalls     = dir + "/lease_calls.go"
		leaseRenewal   = dir + "/lease_renewal.go"
		session        = dir + "/session.go"
		sessionRenewal = dir + "/session_renewal.go"
		leasePhase     = dir + "/lease_phase.go"
		leaseUpkeep    = dir + "/lease_upkeep.go"
		attachment     = dir + "/session_attachment.go"
		releases       = dir + "/session_releases.go"
		timing         = dir + "/timing.go"
	)
	table := []Mutant{
		{
			Name: "core-grant-counts-from-response",
			Rule: "CountFromSend, for a grant",
			Edits: []Edit{{
				File: leases,
				Old:  "sent := c.sentAt(call.Began, result.SentAt)",
				New:  "sent := c.now",
			}},
		},
		{
			Name: "core-renewal-counts-from-response",
			Rule: "CountFromSend, for a renewal",
			Edits: []Edit{{
				File: leaseRenewal,
				Old:  "sent := c.sentAt(r.began, result.SentAt)",
				New:  "sent := c.now",
			}},
		},
		{
			Name: "core-session-counts-from-response",
			Rule: "CountFromSend, for a session",
			Edits: []Edit{{
				File: sessionRenewal,
				Old:  "sent := c.sentAt(r.began, result.SentAt)",
				New:  "sent := c.now",
			}},
		},
		{
			Name: "core-trusts-future-send-time",
			Rule: "a send time in the future does not count",
			Edits: []Edit{{
				File: leases,
				Old:  " && reported <= c.now",
				New:  "",
			}},
		},
		{
			Name: "core-no-margin",
			Rule: "Margin",
			Edits: []Edit{{
				File: timing,
				Old:  "return end - t.Margin }",
				New:  "return end }",
			}},
		},
		{
			Name: "core-accepts-late-grant",
			Rule: "a grant past its deadline is not held",
			Edits: []Edit{{
				File: leases,
				Old:  "c.pastDeadline(l) || c.draining",
				New:  "c.draining",
			}},
		},
		{
			Name: "core-accepts-other-grant",
			Rule: "a response for another grant extends nothing",
			Edits: []Edit{{
				File: leaseRenewal,
				Old:  "err == nil && (result.Record.Epoch",
				New:  "false && (result.Record.Epoch",
			}},
		},
		{
			Name: "core-accepts-other-session",
			Rule: "a response for another session extends nothing",
			Edits: []Edit{{
				File: sessionRenewal,
				Old:  "case result.Session.ID != s.id:",
				New:  "case false:",
			}},
		},
		{
			Name: "core-renewal-shortens",
			Rule: "a reordered renewal does not shorten a lease",
			Edits: []Edit{{
				File: leaseRenewal,
				Old:  "max(l.ownEnd, c.config.end(sent, result.Remaining))",
				New:  "c.config.end(sent, result.Remaining)",
			}},
		},
		{
			Name: "core-session-shortens",
			Rule: "a reordered renewal does not shorten a session",
			Edits: []Edit{{
				File: session,
				Old:  "max(s.end, e.end)",
				New:  "e.end",
			}},
		},
		{
			Name: "core-ignores-loss",
			Rule: "a lost lease is not held",
			Edits: []Edit{{
				File: leaseRenewal,
				Old:  "c.lose(l, lost)\n\t\treturn err",
				New:  "_ = lost\nreturn err",
			}},
		},
		{
			Name: "core-resumes-ended-lease",
			Rule: "an ended lease never resumes",
			Edits: []Edit{{
				File: leaseRenewal,
				Old:  "if l.phase.Active() {\n\t\tc.fenceOrResume(l)",
				New:  "if true {\nc.fenceOrResume(l)",
			}},
		},
		{
			Name: "core-releases-while-held",
			Rule: "StopBeforeRelease",
			Edits: []Edit{{
				File: leaseCalls,
				Old:  "c.deactivate(l, Releasing, lease.CauseReleased)",
				New:  "",
			}},
		},
		{
			Name: "core-no-lease-timer",
			Rule: "a standalone lease is fenced at its deadline",
			Edits: []Edit{{
				File: leasePhase,
				Old:  "c.checks.Set(&l.checkTimer, l, c.config.deadline(l.ownEnd))",
				New:  "",
			}},
		},
		{
			Name: "core-no-session-timer",
			Rule: "an attached lease is fenced at its deadline",
			Edits: []Edit{{
				File: core,
				Old:  "c.checkSession()",
				New:  "",
			}},
		},
		{
			Name: "core-detached-lease-has-no-timer",
			Rule: "a detached lease is fenced at its deadline",
			Edits: []Edit{{
				File: attachment,
				Old:  "c.fenceOrResume(l)\n",
				New:  "",
			}},
		},
		{
			Name: "core-detachment-is-not-published",
			Rule: "the shell learns of a detachment",
			Edits: []Edit{{
				File: attachment,
				Old:  "c.publish(l)\n",
				New:  "",
			}},
		},
		{
			Name: "core-detachment-shortens",
			Rule: "FreezeEnd",
			Edits: []Edit{{
				File: leaseUpkeep,
				Old:  "l.ownEnd = l.end()",
				New:  "",
			}},
		},
		{
			Name: "core-ignores-detachment",
			Rule: "a detached lease is not extended",
			Edits: []Edit{{
				File: sessionRenewal,
				Old:  "if l.attachment.requested == c.session {",
				New:  "if false {",
			}},
		},
		{
			Name: "core-time-before-detachment",
			Rule: "DetachBeforeTime",
			Edits: []Edit{{
				File: sessionRenewal,
				Old:  "c.applyDetachments(keys)",
				New:  "s.end = max(s.end, sent+result.Remaining)\nc.applyDetachments(keys)",
			}},
		},
		{
			Name: "core-skips-pages",
			Rule: "AwaitAllPages",
			Edits: []Edit{{
				File: session,
				Old:  "if e.detachments <= s.processed {",
				New:  "if true {",
			}},
		},
		{
			Name: "core-deferred-skips-pages",
			Rule: "AwaitDeferredPages",
			Edits: []Edit{{
				File: session,
				Old:  " && s.deferred.detachments <= s.processed",
				New:  "",
			}},
		},
		{
			Name: "core-ignores-gap",
			Rule: "DropOnGap",
			Edits: []Edit{{
				File: sessionRenewal,
				Old:  "case !contiguous:",
				New:  "case !contiguous && false:",
			}},
		},
		{
			Name: "core-trusts-late-attachment",
			Rule: "InvalidateAttach",
			Edits: []Edit{{
				File: attachment,
				Old:  " && !r.predatesDetachment()",
				New:  "",
			}},
		},
		{
			Name: "core-assumes-attachment",
			Rule: "CheckRecordSession",
			Edits: []Edit{{
				File: attachment,
				Old:  " && id == r.session",
				New:  "",
			}},
		},
		{
			Name: "core-attaches-ended-lease",
			Rule: "an ended lease is not attached",
			Edits: []Edit{{
				File: attachment,
				Old:  " && l.upkeep != unmanaged {",
				New:  " {",
			}},
		},
		{
			Name: "core-keeps-dropped-session",
			Rule: "DropDetachesAll",
			Edits: []Edit{{
				File: session,
				Old:  "range c.Leases() {\n\t\tc.detach(l, c.now)",
				New:  "range c.Leases() {\n_ = l",
			}},
		},
		{
			Name: "core-keeps-given-up-key",
			Rule: "CarryReleases",
			Edits: []Edit{{
				File: releases,
				Old:  "s != nil && l.attachment.requested == s {",
				New:  "s != nil && false {",
			}},
		},
		{
			Name: "core-carries-only-attached",
			Rule: "PendingOnceSent",
			Edits: []Edit{{
				File: releases,
				Old:  "s != nil && l.attachment.requested == s {",
				New:  "s != nil && l.upkeep == attached {",
			}},
		},
		{
			Name: "core-confirms-all-releases",
			Rule: "ConfirmOnlyCarried",
			Edits: []Edit{{
				File: sessionRenewal,
				Old:  "r.carried { //",
				New:  "s.givenUp { //",
			}},
		},
		{
			Name: "core-uses-old-session",
			Rule: "IgnoreOldSession",
			Edits: []Edit{{
				File: sessionRenewal,
				Old:  "if s != r.session {",
				New:  "if s == nil {",
			}},
			Test: "TestSessionIgnoresTheLossOfItsPredecessor",
		},
		{
			Name: "core-defers-forever",
			Rule: "a stream of detachments does not starve a session",
			Edits: []Edit{{
				File: session,
				Old:  "} else if s.deferred == nil {",
				New:  "} else {",
			}},
			Test: "TestSessionIsExtendedDuringAStreamOfDetachments",
		},
		{
			Name: "core-pages-slowly",
			Rule: "the next page is requested immediately",
			Edits: []Edit{{
				File: sessionRenewal,
				Old:  "s.awaitsDetachments() && len(keys) > 0",
				New:  "false",
			}},
			Test: "TestSessionIsExtendedDuringAStreamOfDetachments",
		},
		{
			Name: "core-release-overtakes-calls",
			Rule: "a carried release waits for queued calls",
			Edits: []Edit{{
				File: releases,
				Old:  "if !c.awaitsCalls(l) {",
				New:  "if true {",
			}},
			Package: "./holder",
			Test:    "TestSessionReleaseWaitsForQueuedCalls",
		},
		{
			Name: "core-release-ignores-minimum",
			Rule: "a release keeps the minimum hold time",
			Edits: []Edit{{
				File: leaseCalls,
				Old:  "if l.keepUntil != 0 {",
				New:  "if false {",
			}},
			Package: "./holder",
			Test:    "TestSessionReleaseKeepsTheMinimum",
		},
		{
			Name: "core-survives-rollback",
			Rule: "a rollback ends all leases",
			Edits: []Edit{{
				File: core,
				Old:  "c.deactivate(l, Lost, lease.CauseRolledBack)",
				New:  "",
			}},
			Package: "./holder",
			Test:    "TestSessionIsDroppedAfterARollback",
		},
		{
			Name: "core-session-survives-rollback",
			Rule: "a rollback ends the session",
			Edits: []Edit{{
				File: core,
				Old:  "c.session = nil",
				New:  "",
			}},
			Package: "./holder",
			Test:    "TestSessionIsDroppedAfterARollback",
		},
		{
			Name: "lease-reads-view-once",
			Rule: "a detached lease does not get the session's later deadline",
			Edits: []Edit{{
				File: "holder/lease.go",
				Old:  "if view == l.view.Load() {",
				New:  "if true {",
			}},
			Package: "./holder",
			Test:    "TestDetachedLeaseNeverGetsALaterSessionDeadline",
		},
	}
	for i, m := range table {
		table[i].Package, table[i].Test = cmp.Or(m.Package, "./"+dir), cmp.Or(m.Test, "TestCoreMatchesModel")
	}
	return table
}
