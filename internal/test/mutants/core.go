package mutants

import (
	"cmp"
	"slices"
)

// holderCore are mutants of the holder's core. Unless they name a test, TestCoreMatchesModel catches them. If the
// models in docs/spec have the same rule, its name there follows in parentheses.
//
// A session extends the leases that are attached to it. The response to its renewal lists the "detachments", in pages:
// the keys that have left the session. The request "carries" the releases of keys that the holder has given up.
func holderCore() []Mutant {
	const dir = "holder/internal/core"
	const (
		coreFile           = dir + "/core.go"
		leaseFile          = dir + "/lease.go"
		leaseCallsFile     = dir + "/lease_calls.go"
		leaseRenewalFile   = dir + "/lease_renewal.go"
		sessionFile        = dir + "/session.go"
		sessionRenewalFile = dir + "/session_renewal.go"
		leasePhaseFile     = dir + "/lease_phase.go"
		leaseUpkeepFile    = dir + "/lease_upkeep.go"
		attachmentFile     = dir + "/session_attachment.go"
		releasesFile       = dir + "/session_releases.go"
		timingFile         = dir + "/timing.go"
	)
	table := []Mutant{
		{
			Name: "core-grant-counts-from-response",
			Rule: "a grant's TTL counts from when the request was sent (CountFromSend)",
			Edits: []Edit{{
				File: leaseFile,
				Old:  "sent := c.sentAt(call.Began, result.SentAt)",
				New:  "sent := c.now",
			}},
		},
		{
			Name: "core-renewal-counts-from-response",
			Rule: "a renewal's TTL counts from when the request was sent (CountFromSend)",
			Edits: []Edit{{
				File: leaseRenewalFile,
				Old:  "sent := c.sentAt(r.began, result.SentAt)",
				New:  "sent := c.now",
			}},
		},
		{
			Name: "core-session-counts-from-response",
			Rule: "a session's TTL counts from when the request was sent (CountFromSend)",
			Edits: []Edit{{
				File: sessionRenewalFile,
				Old:  "sent := c.sentAt(r.began, result.SentAt)",
				New:  "sent := c.now",
			}},
		},
		{
			Name: "core-trusts-future-send-time",
			Rule: "a send time in the future does not count",
			Edits: []Edit{{
				File: leaseFile,
				Old:  " && reported <= c.now",
				New:  "",
			}},
		},
		{
			Name: "core-no-margin",
			Rule: "the holder's deadline is earlier than the expiry (Margin)",
			Edits: []Edit{{
				File: timingFile,
				Old:  "return end - t.Margin }",
				New:  "return end }",
			}},
		},
		{
			Name: "core-accepts-late-grant",
			Rule: "a grant past its deadline is not held",
			Edits: []Edit{{
				File: leaseFile,
				Old:  "c.pastDeadline(l) || c.draining",
				New:  "c.draining",
			}},
		},
		{
			Name: "core-accepts-other-grant",
			Rule: "a response for another grant extends nothing",
			Edits: []Edit{{
				File: leaseRenewalFile,
				Old:  "err == nil && (result.Record.Epoch",
				New:  "false && (result.Record.Epoch",
			}},
		},
		{
			Name: "core-accepts-other-session",
			Rule: "a response for another session extends nothing",
			Edits: []Edit{{
				File: sessionRenewalFile,
				Old:  "case result.Session.ID != s.id:",
				New:  "case false:",
			}},
		},
		{
			Name: "core-renewal-shortens",
			Rule: "a reordered renewal does not shorten a lease",
			Edits: []Edit{{
				File: leaseRenewalFile,
				Old:  "max(l.ownEnd, c.config.end(sent, result.Remaining))",
				New:  "c.config.end(sent, result.Remaining)",
			}},
		},
		{
			Name: "core-session-shortens",
			Rule: "a reordered renewal does not shorten a session",
			Edits: []Edit{{
				File: sessionFile,
				Old:  "max(s.end, e.end)",
				New:  "e.end",
			}},
		},
		{
			Name: "core-ignores-loss",
			Rule: "a lost lease is not held",
			Edits: []Edit{{
				File: leaseRenewalFile,
				Old:  "c.lose(l, lost)\n\t\treturn err",
				New:  "_ = lost\nreturn err",
			}},
		},
		{
			Name: "core-resumes-ended-lease",
			Rule: "an ended lease never resumes",
			Edits: []Edit{{
				File: leaseRenewalFile,
				Old:  "if l.phase.Active() {\n\t\tc.fenceOrResume(l)",
				New:  "if true {\nc.fenceOrResume(l)",
			}},
		},
		{
			Name: "core-releases-while-held",
			Rule: "the holder stops using a lease before it sends the release (StopBeforeRelease)",
			Edits: []Edit{{
				File: leaseCallsFile,
				Old:  "c.deactivate(l, Releasing, lease.CauseReleased)",
				New:  "",
			}},
		},
		{
			Name: "core-no-lease-timer",
			Rule: "a standalone lease is fenced at its deadline",
			Edits: []Edit{{
				File: leasePhaseFile,
				Old:  "c.checks.Set(&l.checkTimer, l, c.config.deadline(l.ownEnd))",
				New:  "",
			}},
		},
		{
			Name: "core-no-session-timer",
			Rule: "an attached lease is fenced at its deadline",
			Edits: []Edit{{
				File: coreFile,
				Old:  "c.checkSession()",
				New:  "",
			}},
		},
		{
			Name: "core-detached-lease-has-no-timer",
			Rule: "a detached lease is fenced at its deadline",
			Edits: []Edit{{
				File: attachmentFile,
				Old:  "c.fenceOrResume(l)\n",
				New:  "",
			}},
		},
		{
			Name: "core-detachment-is-not-published",
			Rule: "the core reports a detachment to the rest of the holder",
			Edits: []Edit{{
				File: attachmentFile,
				Old:  "c.publish(l)\n",
				New:  "",
			}},
		},
		{
			Name: "core-detachment-shortens",
			Rule: "a detached lease keeps the time that the session has given it (FreezeEnd)",
			Edits: []Edit{{
				File: leaseUpkeepFile,
				Old:  "l.ownEnd = l.end()",
				New:  "",
			}},
		},
		{
			Name: "core-ignores-detachment",
			Rule: "a detached lease is not extended",
			Edits: []Edit{{
				File: sessionRenewalFile,
				Old:  "if l.attachment.requested == c.session {",
				New:  "if false {",
			}},
		},
		{
			Name: "core-time-before-detachment",
			Rule: "a response's detachments are applied before it extends the session (DetachBeforeTime)",
			Edits: []Edit{{
				File: sessionRenewalFile,
				Old:  "c.applyDetachments(detached)",
				New:  "s.end = max(s.end, sent+result.Remaining)\nc.applyDetachments(detached)",
			}},
		},
		{
			Name: "core-skips-pages",
			Rule: "an extension is deferred until all earlier detachments are processed (AwaitAllPages)",
			Edits: []Edit{{
				File: sessionFile,
				Old:  "if e.detachments <= s.processed {",
				New:  "if true {",
			}},
		},
		{
			Name: "core-deferred-skips-pages",
			Rule: "a deferred extension waits for its last page of detachments (AwaitDeferredPages)",
			Edits: []Edit{{
				File: sessionFile,
				Old:  " && s.deferred.detachments <= s.processed",
				New:  "",
			}},
		},
		{
			Name: "core-ignores-gap",
			Rule: "the holder drops a session if it has missed detachments (DropOnGap)",
			Edits: []Edit{{
				File: sessionRenewalFile,
				Old:  "case !contiguous:",
				New:  "case !contiguous && false:",
			}},
		},
		{
			Name: "core-trusts-late-attachment",
			Rule: "a renewal that was sent before a detachment does not attach the lease (InvalidateAttach)",
			Edits: []Edit{{
				File: attachmentFile,
				Old:  " && !r.predatesDetachment()",
				New:  "",
			}},
		},
		{
			Name: "core-assumes-attachment",
			Rule: "a lease is attached only if the response names the session (CheckRecordSession)",
			Edits: []Edit{{
				File: attachmentFile,
				Old:  " && id == r.session",
				New:  "",
			}},
		},
		{
			Name: "core-attaches-ended-lease",
			Rule: "an ended lease is not attached",
			Edits: []Edit{{
				File: attachmentFile,
				Old:  " && l.upkeep != unmanaged {",
				New:  " {",
			}},
		},
		{
			Name: "core-keeps-dropped-session",
			Rule: "dropping a session detaches all its leases (DropDetachesAll)",
			Edits: []Edit{{
				File: sessionFile,
				Old:  "range c.Leases() {\n\t\tc.detach(l, c.now)",
				New:  "range c.Leases() {\n_ = l",
			}},
		},
		{
			Name: "core-keeps-given-up-key",
			Rule: "a session's renewal releases the keys that the holder has given up (CarryReleases)",
			Edits: []Edit{{
				File: releasesFile,
				Old:  "s != nil && l.attachment.requested == s {",
				New:  "s != nil && false {",
			}},
		},
		{
			Name: "core-carries-only-attached",
			Rule: "a release is carried even if the attachment was only requested (PendingOnceSent)",
			Edits: []Edit{{
				File: releasesFile,
				Old:  "s != nil && l.attachment.requested == s {",
				New:  "s != nil && l.upkeep == attached {",
			}},
		},
		{
			Name: "core-confirms-all-releases",
			Rule: "a response confirms only the releases that its request carried (ConfirmOnlyCarried)",
			Edits: []Edit{{
				File: sessionRenewalFile,
				Old:  "r.carried { //",
				New:  "s.givenUp { //",
			}},
		},
		{
			Name: "core-uses-old-session",
			Rule: "a response for a previous session is ignored (IgnoreOldSession)",
			Edits: []Edit{{
				File: sessionRenewalFile,
				Old:  "if s != r.session {",
				New:  "if s == nil {",
			}},
			Test: "TestSessionIgnoresTheLossOfItsPredecessor",
		},
		{
			Name: "core-defers-forever",
			Rule: "a stream of detachments does not starve a session",
			Edits: []Edit{{
				File: sessionFile,
				Old:  "} else if s.deferred == nil {",
				New:  "} else {",
			}},
			Test: "TestSessionIsExtendedDuringAStreamOfDetachments",
		},
		{
			Name: "core-pages-slowly",
			Rule: "the next page is requested immediately",
			Edits: []Edit{{
				File: sessionRenewalFile,
				Old:  "s.awaitsDetachments() && len(detached) > 0",
				New:  "false",
			}},
			Test: "TestSessionIsExtendedDuringAStreamOfDetachments",
		},
		{
			Name: "core-release-overtakes-calls",
			Rule: "a carried release waits for queued calls",
			Edits: []Edit{{
				File: releasesFile,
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
				File: leaseCallsFile,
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
				File: coreFile,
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
				File: coreFile,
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
		table[i].Package = cmp.Or(m.Package, "./"+dir)
		table[i].Test = cmp.Or(m.Test, "TestCoreMatchesModel")
	}
	return table
}

// coreScales are mutants of the holder's core that are correct for typical values, and wrong for small or large ones.
func coreScales() []Mutant {
	const pkg = "./holder/internal/core"
	return slices.Concat(
		guardsOf(pkg, "TestCoreMatchesModel", "safety does not depend on the size of a TTL, an epoch or a page", []guard{
			{
				"long-margin-is-capped", "timing.go",
				"return end - t.Margin }", "return end - min(t.Margin, time.Minute) }",
			},
			{
				"session-counts-requested-ttl", "session_renewal.go",
				"end(sent, result.Remaining)", "end(sent, c.config.TTL)",
			},
			{
				"long-page-is-read-in-part", "session_renewal.go",
				"key := range keys {", "key := range keys[:min(len(keys), 1000)] {",
			},
			{
				"large-epochs-compare-inexactly", "lease_renewal.go",
				"result.Record.Epoch != l.Epoch", "float64(result.Record.Epoch) != float64(l.Epoch)",
			},
		}),
		guardsOf(pkg, "TestMarginHoldsAtEveryScale", "the deadlines leave their part of any margin", []guard{
			{
				"hard-deadline-has-a-minimum", "timing.go",
				"untilDeadline + t.Margin/2", "untilDeadline + max(t.Margin/2, 50*time.Millisecond)",
			},
		}),
		guardsOf(pkg, "TestReleaseKeepsTheKeyAtEveryScale", "a release keeps the key for the whole margin", []guard{
			{
				"shutdown-margin-is-capped", "lease_calls.go",
				"max(req.Keep, c.config.Margin)", "max(req.Keep, min(c.config.Margin, 5*time.Second))",
			},
		}),
	)
}
