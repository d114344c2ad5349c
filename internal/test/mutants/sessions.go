package mutants

// sessionStates are mutants of the cluster's side of sessions. When a key leaves a session ("is detached"), the session
// reports the key to its holder until the holder acknowledges it. An "identity" is an authenticated client.
//
// The state machine enforces some rules twice: where it applies a request, and as an invariant of every write. A mutant
// of such a rule has a second edit, in invariantsFile, which disables the invariant.
func sessionStates() []Mutant {
	const (
		sessionFile    = "fsm/session.go"
		applyFile      = "fsm/session_apply.go"
		attachFile     = "fsm/session_attach.go"
		invariantsFile = "fsm/write.go"
	)
	// reports is the condition under which a detached key is not reported. Two mutants widen it.
	const reports = "if from.expiredAt(s.batch.meta.now)"
	return []Mutant{
		{
			Name: "session-renewal-misses-changed-record",
			Rule: "a session's renewal also extends a lease that the same entry has changed",
			Edits: []Edit{{
				File: "fsm/batch.go",
				Old:  "if s == nil || s.record.Session == 0 {",
				New:  "if ok || s == nil || s.record.Session == 0 {",
			}},
			Package: "./fsm",
			Test:    "TestEverySequenceInOneEntryMatchesModel",
		},
		{
			Name: "detached-page-skips-long-key",
			Rule: "a page of detached keys has no gap, because the holder acknowledges them by number",
			Edits: []Edit{{
				File: "fsm/session_query.go",
				Old:  "bytes += len(r.value)",
				New:  "if bytes+len(r.value) > protocol.MaxDetachedBytes {\ncontinue\n}\nbytes += len(r.value)",
			}},
			Package: "./fsm",
			Test:    "TestSessionPagesKeysOfMixedLengths",
		},
		{
			Name: "session-resumes",
			Rule: "an expired session never resumes",
			Edits: []Edit{
				{
					File: applyFile,
					Old:  "if !before.usableBy(m, b.meta.now) {",
					New:  "if !before.usableBy(m, 0) {",
				},
				{
					File: invariantsFile,
					Old:  "case after.Until > before.Until && before.Until <= b.meta.now:",
					New:  "case false:",
				},
			},
			Test:  Seeds,
			Check: "session-rules",
		},
		{
			Name: "session-id-reused-after-restore",
			Rule: "a restored cluster reuses no session ID",
			Edits: []Edit{
				{
					File: applyFile,
					Old:  "max(b.meta.lastSession, lease.SessionID(b.meta.baseEpoch)) + 1",
					New:  "b.meta.lastSession + 1",
				},
				{
					File: invariantsFile,
					Old:  " || uint64(s.ID) <= b.meta.baseEpoch",
					New:  "",
				},
			},
			Package: "./fsm",
			Test:    "TestRestoreNeverReusesSessionIDs",
		},
		{
			Name: "session-hides-eviction",
			Rule: "a session reports an evicted key",
			Edits: []Edit{{
				File: attachFile,
				Old:  reports,
				New:  reports + ` || s.mutation.Op.String() == "evict"`,
			}},
			Test:  Seeds,
			Check: "detached",
		},
		{
			Name: "session-hides-release",
			Rule: "a session reports a released key, whoever has released it",
			Edits: []Edit{{
				File: attachFile,
				Old:  reports,
				New:  reports + ` || s.mutation.Op.String() == "release"`,
			}},
			Test:  Seeds,
			Check: "detached",
		},
		{
			Name: "session-page-skips-keys",
			Rule: "a page of detached keys begins directly after the acknowledged ones",
			Edits: []Edit{{
				File: "fsm/session_read.go",
				Old:  "if next.key != detachmentKey(id, n) {",
				New:  "if false {",
			}},
			Package: "./fsm",
			Test:    "TestSessionPagesDetachedKeys",
		},
		{
			Name: "session-backlog-unlimited",
			Rule: "a client that never acknowledges cannot grow the state without limit",
			Edits: []Edit{{
				File: attachFile,
				Old:  " || s.batch.backlogged(to)",
				New:  "",
			}},
			Package: "./fsm",
			Test:    "TestScenarios",
		},
		{
			Name: "session-detached-by-other-identity",
			Rule: "another identity's lack of permission does not detach a session's keys",
			Edits: []Edit{{
				File: applyFile,
				Old:  "if !from.usableBy(m, now) {",
				New:  "if from.expiredAt(now) {",
			}},
			Package: "./fsm",
			Test:    "TestScenarios",
		},
		{
			Name: "session-releases-forbidden-key",
			Rule: "a session's renewal releases only keys that the caller may hold",
			Edits: []Edit{{
				File: "api/session.go",
				Old:  "return !policy.Holdable(",
				New:  "return false && !policy.Holdable(",
			}},
			Package: "./internal/test/integration",
			Test:    "TestRevocationDetachesEveryForbiddenKey",
		},
		{
			Name: "session-attaches-grant",
			Rule: "an acquire does not attach its lease, because the holder may never receive the grant",
			// The inserted code attaches every grant to the newest session.
			Edits: []Edit{
				{
					File: "fsm/apply.go",
					Old:  "after := s.before.withOperation(",
					New: "if o.op == lease.OpAcquire {\n" +
						"s.mutation.Session, s.mutation.Identity = s.batch.meta.lastSession, s.mutation.Owner\n" +
						"_ = s.attach()\n" +
						"}\n" +
						"after := s.before.withOperation(",
				},
				{
					File: invariantsFile,
					Old:  "c.op == lease.OpRenew && !c.after.record.Evicted",
					New:  "!c.after.record.Evicted",
				},
			},
			Test:  Seeds,
			Check: "sessions",
		},
		{
			Name: "session-ignores-identity",
			Rule: "only the identity that opened a session can use it",
			Edits: []Edit{{
				File: sessionFile,
				Old:  " && s.Identity == m.Identity",
				New:  "",
			}},
			Test:  Seeds,
			Check: "session-identity",
		},
		{
			Name: "session-keeps-revoked-key",
			Rule: "revoking the permission for an attached key ends its lease",
			Edits: []Edit{{
				File: "api/session.go",
				Old:  "if len(forbidden) == 0 {",
				New:  "if true {",
			}},
			Package: "./internal/test/integration",
			Test:    "TestRevocationEndsOneLeaseOfSession",
		},
		{
			Name: "session-ignores-quota",
			Rule: "sessions count toward the quota of their identity",
			Edits: []Edit{{
				File: applyFile,
				Old:  "case m.SessionQuota > 0 &&",
				New:  "case false &&",
			}},
			Test:  Seeds,
			Check: "session-quota",
		},
		{
			Name: "session-expiry-writes-keys",
			Rule: "the cost of applying a session's expiry does not depend on its keys",
			// The inserted loop rewrites the record of every key in the expired session.
			Edits: []Edit{{
				File: applyFile,
				Old:  "b.sessions.noteExpired(after)",
				New: "b.sessions.noteExpired(after)\n" +
					"attached := sameSessionFrom(rowKey(rowAttachment, id, \"\"))\n" +
					"for r := range b.sessions.prior.(*sessionBuffer).rows(sessionsBucket, attached) {\n" +
					"old, _ := b.record(r.key[rowPrefixBytes:])\n" +
					"detached := *old\n" +
					"detached.record.Session = 0\n" +
					"_ = b.write(old, change{op: lease.OpRenew, after: &detached})\n}",
			}},
			Package: "./fsm",
			Test:    "TestSessionExpiryReportsEveryKey",
		},
		{
			Name: "session-expires-silently",
			Rule: "each key of an expired session has an event",
			Edits: []Edit{{
				File: "fsm/session_batch.go",
				Old:  "b.effects.expired = append(b.effects.expired, s.ID)",
				New:  "",
			}},
			Test: "TestSessionExpiryReachesWatchersAfterRestart",
		},
	}
}
