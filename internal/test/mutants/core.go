package mutants

import "cmp"

// holderCore are mutants of the holder's core. A rule in camel case is one of the models in docs/spec.
// Unless they name a test, the property test of the core catches them.
func holderCore() []Mutant {
	const dir = "holder/internal/core"
	const core, leases, session, timing = dir + "/core.go", dir + "/lease.go", dir + "/session.go", dir + "/timing.go"
	table := []Mutant{
		{
			Name: "core-grant-counts-from-response", Rule: "CountFromSend, for a grant",
			Edits: []Edit{{leases, "sent := c.sentAt(call.Began, result.SentAt)", "sent := c.now"}},
		},
		{
			Name: "core-renewal-counts-from-response", Rule: "CountFromSend, for a renewal",
			Edits: []Edit{{leases, "sent := c.sentAt(r.began, result.SentAt)", "sent := c.now"}},
		},
		{
			Name: "core-session-counts-from-response", Rule: "CountFromSend, for a session",
			Edits: []Edit{{session, "sent := c.sentAt(r.began, result.SentAt)", "sent := c.now"}},
		},
		{Name: "core-trusts-future-send-time", Rule: "a send time in the future does not count", Edits: []Edit{{leases, " && reported <= c.now", ""}}},
		{Name: "core-no-margin", Rule: "Margin", Edits: []Edit{{timing, "return end - t.Margin }", "return end }"}}},
		{Name: "core-accepts-late-grant", Rule: "a grant past its deadline is not held", Edits: []Edit{{leases, "c.pastDeadline(l) || c.draining", "c.draining"}}},
		{
			Name: "core-accepts-other-grant", Rule: "a response for another grant extends nothing",
			Edits: []Edit{{leases, "err == nil && (result.Record.Epoch", "false && (result.Record.Epoch"}},
		},
		{
			Name: "core-accepts-other-session", Rule: "a response for another session extends nothing",
			Edits: []Edit{{session, "case result.Session.ID != s.id:", "case false:"}},
		},
		{
			Name: "core-renewal-shortens", Rule: "a reordered renewal does not shorten a lease",
			Edits: []Edit{{leases, "max(l.ownEnd, c.config.end(sent, result.Remaining))", "c.config.end(sent, result.Remaining)"}},
		},
		{Name: "core-session-shortens", Rule: "a reordered renewal does not shorten a session", Edits: []Edit{{session, "max(s.end, e.end)", "e.end"}}},
		{Name: "core-ignores-loss", Rule: "a lost lease is not held", Edits: []Edit{{leases, "c.lose(l, lost)\n\t\treturn err", "_ = lost\nreturn err"}}},
		{
			Name: "core-resumes-ended-lease", Rule: "an ended lease never resumes",
			Edits: []Edit{{leases, "if l.phase.Active() {\n\t\tc.check(l)", "if true {\nc.check(l)"}},
		},
		{Name: "core-releases-while-held", Rule: "StopBeforeRelease", Edits: []Edit{{leases, "c.finish(l, Releasing, lease.CauseReleased)", ""}}},
		{
			Name: "core-no-lease-timer", Rule: "a standalone lease is fenced at its deadline",
			Edits: []Edit{{leases, "c.checks.Set(&l.checkTimer, l, c.config.deadline(l.ownEnd))", ""}},
		},
		{Name: "core-no-session-timer", Rule: "an attached lease is fenced at its deadline", Edits: []Edit{{core, "c.checkSession()", ""}}},
		{Name: "core-detached-lease-has-no-timer", Rule: "a detached lease is fenced at its deadline", Edits: []Edit{{session, "c.check(l)\n", ""}}},
		{Name: "core-detachment-is-not-published", Rule: "the shell learns of a detachment", Edits: []Edit{{session, "c.touch(l)\n", ""}}},
		{Name: "core-detachment-shortens", Rule: "FreezeEnd", Edits: []Edit{{leases, "l.ownEnd = l.end()", ""}}},
		{Name: "core-ignores-detachment", Rule: "a detached lease is not extended", Edits: []Edit{{session, "if l.session == c.session {", "if false {"}}},
		{
			Name: "core-time-before-detachment", Rule: "DetachBeforeTime",
			Edits: []Edit{{session, "c.process(keys)", "s.end = max(s.end, sent+result.Remaining)\nc.process(keys)"}},
		},
		{Name: "core-skips-pages", Rule: "AwaitAllPages", Edits: []Edit{{session, "if e.detachments <= s.processed {", "if true {"}}},
		{Name: "core-deferred-skips-pages", Rule: "AwaitDeferredPages", Edits: []Edit{{session, " && s.deferred.detachments <= s.processed", ""}}},
		{Name: "core-ignores-gap", Rule: "DropOnGap", Edits: []Edit{{session, "case !contiguous:", "case !contiguous && false:"}}},
		{Name: "core-trusts-late-attachment", Rule: "InvalidateAttach", Edits: []Edit{{session, " && r.number > l.detachedAt", ""}}},
		{Name: "core-assumes-attachment", Rule: "CheckRecordSession", Edits: []Edit{{session, " && id == r.session", ""}}},
		{Name: "core-attaches-ended-lease", Rule: "an ended lease is not attached", Edits: []Edit{{session, " && l.upkeep != unmanaged {", " {"}}},
		{
			Name: "core-keeps-dropped-session", Rule: "DropDetachesAll",
			Edits: []Edit{{session, "range c.Leases() {\n\t\tc.detach(l, c.now)", "range c.Leases() {\n_ = l"}},
		},
		{Name: "core-keeps-given-up-key", Rule: "CarryReleases", Edits: []Edit{{session, "s != nil && l.session == s {", "s != nil && false {"}}},
		{
			Name: "core-carries-only-attached", Rule: "PendingOnceSent",
			Edits: []Edit{{session, "s != nil && l.session == s {", "s != nil && l.upkeep == attached {"}},
		},
		{Name: "core-confirms-all-releases", Rule: "ConfirmOnlyCarried", Edits: []Edit{{session, "r.carried { //", "s.givenUp { //"}}},
		{
			Name: "core-uses-old-session", Rule: "IgnoreOldSession",
			Edits: []Edit{{session, "if s != r.session {", "if s == nil {"}},
			Test:  "TestSessionIgnoresTheLossOfItsPredecessor",
		},
		{
			Name: "core-defers-forever", Rule: "a stream of detachments does not starve a session",
			Edits: []Edit{{session, "} else if s.deferred == nil {", "} else {"}},
			Test:  "TestSessionIsExtendedDuringAStreamOfDetachments",
		},
		{
			Name: "core-pages-slowly", Rule: "the next page is requested immediately",
			Edits: []Edit{{session, "s.deferred != nil && len(keys) > 0", "false"}},
			Test:  "TestSessionIsExtendedDuringAStreamOfDetachments",
		},
		{
			Name: "core-release-overtakes-calls", Rule: "a carried release waits for queued calls",
			Edits:   []Edit{{session, " && (l.calls == 0 || c.pastDeadline(l))", ""}},
			Package: "./holder", Test: "TestSessionReleaseWaitsForQueuedCalls",
		},
		{
			Name: "core-release-ignores-minimum", Rule: "a release keeps the minimum hold time",
			Edits:   []Edit{{leases, "if l.keepUntil != 0 {", "if false {"}},
			Package: "./holder", Test: "TestSessionReleaseKeepsTheMinimum",
		},
		{
			Name: "core-survives-rollback", Rule: "a rollback ends all leases",
			Edits:   []Edit{{core, "c.finish(l, Lost, lease.CauseRolledBack)", ""}},
			Package: "./holder", Test: "TestSessionIsDroppedAfterARollback",
		},
		{
			Name: "core-session-survives-rollback", Rule: "a rollback ends the session",
			Edits:   []Edit{{core, "c.session = nil", ""}},
			Package: "./holder", Test: "TestSessionIsDroppedAfterARollback",
		},
		{
			Name: "lease-reads-view-once", Rule: "a detached lease does not get the session's later deadline",
			Edits:   []Edit{{"holder/lease.go", "if view == l.view.Load() {", "if true {"}},
			Package: "./holder", Test: "TestDetachedLeaseNeverGetsALaterSessionDeadline",
		},
	}
	for i, m := range table {
		table[i].Package, table[i].Test = cmp.Or(m.Package, "./"+dir), cmp.Or(m.Test, "TestCoreMatchesModel")
	}
	return table
}
