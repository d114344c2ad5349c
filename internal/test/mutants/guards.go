package mutants

import (
	"path"
	"slices"
)

// guards are mutants that each remove one check, and that a short test of the same package catches.
func guards() []Mutant {
	return slices.Concat(storageGuards(), peerGuards(), raftcompatGuards(), raftnetGuards(), apiGuards(), accessGuards())
}

// guard is a mutant with one edit, in a file that is named relative to its package.
type guard struct{ name, file, old, new string }

// guardsOf returns the mutants of one rule, which test in pkg catches.
func guardsOf(pkg, test, rule string, guards []guard) []Mutant {
	var mutants []Mutant
	for _, g := range guards {
		edit := Edit{File: path.Join(pkg, g.file), Old: g.old, New: g.new}
		mutants = append(mutants, Mutant{Name: g.name, Rule: rule, Edits: []Edit{edit}, Package: pkg, Test: test})
	}
	return mutants
}

func storageGuards() []Mutant {
	const pkg = "./internal/consensus/storage"
	return slices.Concat(
		guardsOf(pkg, "TestMetadataKeepsChangesOfConcurrentWriters",
			"a change of the metadata loses no other, and is visible only once it is durable", []guard{
				{
					"snapshot-overwrites-vote", "store.go",
					"\ts.writing.Lock()\n\tdefer s.writing.Unlock()\n\tnext := *s.metadata()\n",
					"\tnext := *s.metadata()\n\ts.writing.Lock()\n\tdefer s.writing.Unlock()\n",
				},
				{"snapshot-index-decreases", "store.go", "index <= next.snapshotIndex", "index == next.snapshotIndex"},
				{"metadata-copy-shares-vote", "metadata.go", "maps.Clone(m.stable)", "m.stable"},
			}),
		guardsOf(pkg, "TestVoteIsWrittenAtomically",
			"every vote is stored with its term", []guard{
				{
					"repeated-candidate-not-written", "stable.go",
					"s.pending = nil\n",
					"s.pending = nil\nif string(s.store.metadata().stable[keyVoteCandidate]) == string(value) { return nil }\n",
				},
			}),
		guardsOf(pkg, "TestSnapshotFailsIfItsIndexIsNotStored",
			"a snapshot counts only once its index is stored", []guard{
				{
					"snapshot-index-error-dropped", "snapshot_sink.go",
					"setSnapshotIndex(k.index); err != nil", "setSnapshotIndex(k.index); false",
				},
			}),
		guardsOf(pkg, "TestLogRejectsGaps",
			"compaction deletes only entries that a snapshot covers", []guard{
				{
					"compaction-judged-by-first-entry", "log.go",
					"high <= meta.snapshotIndex", "low <= meta.snapshotIndex",
				},
			}),
		guardsOf(pkg, "TestLogRejectsGaps",
			"the log continues directly after a snapshot", []guard{
				{
					"append-skips-entry-after-snapshot", "log.go",
					"begin > next.snapshotIndex+1", "begin > next.snapshotIndex+2",
				},
			}),
		guardsOf(pkg, "TestFailStopAfterCorruptReadInDeletion",
			"every entry that is read is verified", []guard{
				{"deletion-trusts-corrupt-entry", "store.go", "return v, s.verify(index, v)\n}", "return v, nil\n}"},
			}),
		guardsOf(pkg, "TestSnapshotThatFailsVerificationIsDiscarded",
			"a snapshot counts only if it can be restored", []guard{
				{"snapshot-not-verified", "snapshot_sink.go", "s.verify != nil", "false && s.verify != nil"},
			}),
		guardsOf(pkg, "TestSnapshotSurvivesCancellationOfAnother",
			"a snapshot that is being written is not removed", []guard{
				{
					"cleanup-removes-open-snapshot", "snapshots.go",
					" || s.writing[strings.TrimSuffix(name, unfinishedSuffix)]", "",
				},
			}),
		guardsOf(pkg, "TestOpenRecordsIndexOfNewestSnapshot",
			"a start records a snapshot that a crash left unrecorded", []guard{
				{
					"open-leaves-snapshot-unrecorded", "open.go",
					"return s.store.setSnapshotIndex(contents.Snapshot)", "return nil",
				},
			}),
		guardsOf(pkg, "TestOpenRejectsStaleLastEntry",
			"the last entry matches the metadata record", []guard{
				{
					"stale-last-entry-accepted", "scan.go",
					"s.sum != s.metadata.lastSum", "false && s.sum != s.metadata.lastSum",
				},
			}),
	)
}

func peerGuards() []Mutant {
	const pkg = "./internal/consensus/peer"
	return slices.Concat(
		guardsOf(pkg, "TestDialReachesOnlyTheMemberThatWasDialed",
			"a raft ID stands for one incarnation of a member", []guard{
				{
					"replacement-responds-for-predecessor", "dial.go",
					"p.acceptUnlessReplaced(id, response)", "p.acceptHandshake(response)",
				},
				{
					"replaced-member-stays-connected", "membership.go",
					"ok && m.ServerID(member.ID, member.Incarnation) == id", "ok",
				},
			}),
		guardsOf(pkg, "TestHandshakeOfCallerIsRejected",
			"a caller is another member of the cluster, with the same kind of clock, whose start is stored", []guard{
				{
					"handshake-ignores-test-clock", "verify.go",
					"h.TestClock != p.cfg.TestClock", "false && h.TestClock != p.cfg.TestClock",
				},
				{"handshake-from-own-copy", "verify.go", "if hasOwnIdentity {", "if false && hasOwnIdentity {"},
				{
					"handshake-without-cluster-accepted", "verify.go",
					`h.Purpose == PurposeBootstrap && h.Cluster == ""`, `h.Cluster == ""`,
				},
				{
					"start-is-not-stored", "learn.go",
					"setLastStart(id, start); err != nil", "setLastStart(id, start); false",
				},
			}),
		guardsOf(pkg, "TestMembershipIsReplacedOnlyByNewerOneOfItsCluster",
			"a node retains the newest membership of its own cluster", []guard{
				{"membership-of-another-cluster", "membership.go", " && next.ClusterID() == m.ClusterID()", ""},
				{
					"port-membership-decreases", "port_membership.go",
					"m.Index <= p.members.Index", "false && m.Index <= p.members.Index",
				},
				{"learner-recorded-as-voter", "membership.go", "server.Suffrage != raft.Voter", "false"},
			}),
		guardsOf(pkg, "TestLaggingNodeAcceptsOnlyVouchedMembers",
			"a voucher proves one incarnation in one cluster, and only if a member has signed it", []guard{
				{"voucher-as-old-as-membership", "voucher.go", "v.Index > m.Index", "v.Index >= m.Index"},
				{
					"voucher-sponsor-by-name", "voucher.go",
					"m.Has(sponsor.ID, sponsor.Incarnation)", "slices.Contains(m.Members.Names(), sponsor.ID)",
				},
				{"voucher-chain-by-name", "voucher.go", "sponsor == proved", "sponsor.ID == proved.ID"},
				{
					"voucher-holder-by-name", "voucher.go",
					"proved == Member{ID: h.ID, Incarnation: h.Incarnation}", "proved.ID == h.ID",
				},
				{"voucher-omits-cluster", "voucher.go", "clusterID, v.ID,", "\"\", v.ID,"},
				{"voucher-omits-incarnation", "voucher.go", "v.Incarnation, v.Index)", "\"\", v.Index)"},
			}),
		guardsOf(pkg, "TestIdentityKeepsNewerValues",
			"an older value never replaces a newer one in the identity", []guard{
				{
					"stored-membership-decreases", "identity.go",
					"m.Index <= i.Membership.Index", "false && m.Index <= i.Membership.Index",
				},
				{"own-progress-decreases", "identity.go", "max(i.Progress, applied)", "applied"},
				{"last-start-decreases", "laststart.go", "s.StartCount > i.LastStarts[id].StartCount", "true"},
				{"earlier-start-counts-as-fork", "laststart.go", "ok && h.StartCount > known.StartCount", "ok"},
			}),
		guardsOf(pkg, "TestIdentityIsReadableDuringWrite",
			"the identity file has one writer at a time", []guard{
				{
					"identity-writers-overlap", "identity_change.go",
					"\ti.writing.Lock()\n\tdefer i.writing.Unlock()\n", "",
				},
			}),
		guardsOf(pkg, "TestIdentityDetectsRollbackWithinOneStart",
			"progress never decreases within a start", []guard{
				{
					"rollback-within-start-ignored", "rollback.go",
					"seen.Progress > own.Progress", "false && seen.Progress > own.Progress",
				},
			}),
		guardsOf(pkg, "TestHandshakeIsCheckedAgainAfterStoringItsStart",
			"only one copy of a directory is accepted", []guard{
				{"concurrent-copies-accepted", "learn.go", "lastStart(id)); reason != \"\"", "lastStart(id)); false"},
				{
					"same-start-of-another-copy", "rollback.go",
					"h.ProcessNonce != seen.ProcessNonce", "false && h.ProcessNonce != seen.ProcessNonce",
				},
			}),
		guardsOf(pkg, "TestHandshakeOfCallerIsRejected",
			"a removed member is rejected", []guard{
				{
					"caller-outlives-its-removal", "learn.go",
					"!p.membership().Has(h.ID, h.Incarnation)", "false && !p.membership().Has(h.ID, h.Incarnation)",
				},
			}),
		guardsOf(pkg, "TestDialFallsBackToPlaintextOnlyIfTLSIsOptional",
			"a failed TLS handshake is no reason to dial without TLS", []guard{
				{"required-tls-falls-back", "security.go", "p.cfg.Security.Required || ", ""},
				{"any-tls-error-falls-back", "security.go", " || !isPlaintextPeer(tlsErr)", ""},
			}),
		guardsOf(pkg, "TestClientCertificateIsNotNode",
			"a certificate has the whole name of its node", []guard{
				{
					"certificate-name-matches-in-part", "security.go",
					"slices.Contains(names, id)", "strings.Contains(strings.Join(names, \" \"), id)",
				},
			}),
		guardsOf(pkg, "TestHandshakeRejectsForgery",
			"the dialing side checks the name in the certificate", []guard{
				{"dial-ignores-certificate-name", "dial.go", "checkName(conn, response.ID), ", ""},
			}),
		guardsOf(pkg, "TestBootstrapDiscardsHandshakeAfterSettingsChange",
			"all nodes agree on the incarnations", []guard{
				{
					"bootstrap-only-counts-incarnations", "bootstrap_roster.go",
					"maps.Equal(r.views[id].Handshaken, r.incarnations)",
					"maps.EqualFunc(r.views[id].Handshaken, r.incarnations, func(_, _ string) bool { return true })",
				},
			}),
		guardsOf(pkg, "TestBootstrapAdoptsOnlyClusterOfItsOwnDirectory",
			"an empty node neither takes the place of a member nor creates a second cluster", []guard{
				{
					"bootstrap-result-changes", "bootstrap.go",
					"if b.result.ended() {\n\t\treturn", "if false {\n\t\treturn",
				},
				{
					"bootstrap-ignores-cluster-id", "bootstrap_existing.go",
					"h.Cluster != members.ClusterID()", "false && h.Cluster != members.ClusterID()",
				},
				{
					"bootstrap-trusts-later-member", "bootstrap_existing.go",
					"initial.Has(h.ID, h.Incarnation)", "initial.Exists()",
				},
				{
					"replacement-adopts-bootstrap", "bootstrap_existing.go",
					"own.Incarnation == atBootstrap.Incarnation", "own.ID == atBootstrap.ID",
				},
				{
					"removed-node-keeps-bootstrapping", "bootstrap_existing.go",
					"|| wasInitial", "|| false && wasInitial",
				},
				{
					"stranger-keeps-bootstrapping", "bootstrap_existing.go",
					"|| fromListedNode", "|| false && fromListedNode",
				},
			}),
		guardsOf(pkg, "TestJoinAcceptsOnlyMembershipThatHasThisDirectory",
			"a node joins only the cluster that has added its directory", []guard{
				{"join-as-predecessor", "join.go", "h.Membership.Has(own.ID, own.Incarnation)", "own != nil"},
				{"join-ignores-cluster-of-membership", "join.go", " || h.Membership.ClusterID() != h.Cluster", ""},
			}),
	)
}

func raftcompatGuards() []Mutant {
	const pkg = "./raftnet/internal/raftcompat"
	return slices.Concat(
		guardsOf(pkg, "TestOverlappedWriteLimitsRangesThatReachIt",
			"a range that includes a pending entry is neither applied nor reported as committed", []guard{
				{
					"applied-batch-judged-by-first-entry", "overlap.go",
					"entries[len(entries)-1].Index", "entries[0].Index",
				},
				{
					"commit-limit-only-at-boundary", "overlap.go",
					"args.LeaderCommitIndex >= w.first()", "args.LeaderCommitIndex == w.first()",
				},
			}),
		guardsOf(pkg, "TestOverlappedWriteLimitsRangesThatReachIt",
			"each pending entry can be read at its index", []guard{
				{"pending-read-returns-first-entry", "overlap.go", "*w.entries[index-w.first()]", "*w.entries[0]"},
			}),
		guardsOf(pkg, "TestConfigurationIsFoundAnywhereInBatch",
			"the newest configuration counts, wherever it is in a batch", []guard{
				{
					"overlap-judged-by-first-entry", "overlap.go",
					"!slices.ContainsFunc(entries, ", "!slices.ContainsFunc(entries[:1], ",
				},
				{
					"overlap-judged-by-last-entry", "overlap.go",
					"!slices.ContainsFunc(entries, ", "!slices.ContainsFunc(entries[len(entries)-1:], ",
				},
				{
					"configuration-only-at-end-of-batch", "configuration.go",
					"entry.Type == raft.LogConfiguration",
					"entry.Type == raft.LogConfiguration && entry == entries[len(entries)-1]",
				},
				{
					"committed-configuration-decreases", "configuration.go",
					"if index > c.index {", "if index != c.index {",
				},
			}),
		guardsOf(pkg, "TestAcksMatchOnlyEntriesAcceptedInTerm",
			"a follower matches only the entries that it has accepted in this term", []guard{
				{"rejected-entries-count-as-matched", "acks.go", "if resp.Success {", "if true {"},
				{"matched-index-of-another-term", "acks.go", "a.term == term {", "a.term <= term {"},
				{"matched-index-outlives-its-term", "acks.go", "if a.term == last.term {", "if a.term >= last.term {"},
			}),
		guardsOf(pkg, "TestSnapshotDeletesConflictingEntries",
			"a snapshot replaces the entries that conflict with it", []guard{
				{
					"conflicting-entries-outlive-snapshot", "snapshot_store.go",
					"entry.Term != meta.Term", "false && entry.Term != meta.Term",
				},
			}),
		guardsOf(pkg, "TestSnapshotFailureStopsNodeOnlyOnceStored",
			"a received snapshot is both stored and restored, or neither", []guard{
				{
					"failed-restore-keeps-running", "snapshot_receive.go",
					"received.durable {", "false && received.durable {",
				},
				{
					"received-snapshot-error-dropped", "snapshot_receive.go",
					"s.durable = err == nil\n\treturn err", "s.durable = err == nil\n\treturn nil",
				},
			}),
	)
}

func raftnetGuards() []Mutant {
	const pkg = "./raftnet"
	return slices.Concat(
		guardsOf(pkg, "TestLearnersDoNotFormAQuorum",
			"without a quorum of voters, a leader knows no outcome", []guard{
				{"learners-count-as-voters", "replica.go", "if m.Voter {", "if true {"},
				{
					"member-change-done-without-quorum", "memberchange.go",
					"m.tick(ctx); err != nil", "m.tick(ctx); false",
				},
				{"settings-change-unknown-as-failed", "replica.go", "classifyError(err, future)", "r.notLeader()"},
			}),
		guardsOf(pkg, "TestMemberChangeCountsOnlyVotersThatStoreEntries",
			"a membership change leaves a quorum of voters that store entries", []guard{
				{
					"removal-counts-learners", "memberchange.go",
					"s.Suffrage == raft.Voter && s.ID != m.target.ID", "s.ID != m.target.ID",
				},
				{
					"removal-accepts-half-as-quorum", "memberchange.go",
					"len(alive) <= len(remaining)/2", "len(alive) < len(remaining)/2",
				},
			}),
		guardsOf(pkg, "TestPartialReplacementHasUnknownOutcome",
			"only a member that has stopped is replaced", []guard{
				{"running-member-is-replaced", "memberchange.go", "case alive:", "case false:"},
			}),
		guardsOf(pkg, "TestDisputedLeaderGrantsNothing",
			"a leader whose state is disputed proposes no mutation", []guard{
				{"disputed-leader-proposes", "proposer.go", "\titems = p.rejectIfDisputed(items)\n", ""},
			}),
		guardsOf(pkg, "TestPollTimeoutWaitsForGrantInFlight",
			"a poll reports a held key only if it cannot be granted any more", []guard{
				{
					"expired-poll-ignores-its-acquire", "waitqueue_poll.go",
					"if p.hasAcquireInFlight() {\n\t\tp.state = pollClosing", "if false {\n\t\tp.state = pollClosing",
				},
			}),
		guardsOf(pkg, "TestPartialReplacementHasUnknownOutcome",
			"only a reachable node that can read the log is added", []guard{
				{
					"another-node-proves-address", "memberchange.go",
					"incarnation != p.Incarnation", "false && incarnation != p.Incarnation",
				},
				{
					"outdated-node-is-added", "memberchange.go",
					"p.EntryVersion < settings.EntryVersion", "false && p.EntryVersion < settings.EntryVersion",
				},
			}),
		guardsOf(pkg, "TestMemberChangeIsNotDoneWhileItsOppositeCommits",
			"a change counts as done only in the current membership", []guard{
				{
					"member-change-done-in-old-membership", "memberchange.go",
					"index != m.index", "false && index != m.index",
				},
			}),
	)
}

func apiGuards() []Mutant {
	const pkg = "./api"
	return slices.Concat(
		guardsOf(pkg, "TestBatchItemsAreAuthorizedIndependently",
			"each item of a request is authorized on its own", []guard{
				{
					"batch-item-inherits-permission", "authorize_batch.go",
					"requirementToHold(r)); err != nil {",
					"requirementToHold(r)); err != nil &&\n(len(allowed) == 0 || allowed[0].GetKey() != r.GetKey()) {",
				},
				{
					"batch-release-is-not-filtered", "authorize_batch.go",
					"{Releases: allowed}", "{Releases: batch.GetReleases()[:len(allowed)]}",
				},
				{
					"session-releases-are-not-filtered", "session.go",
					"r.Releases = permittedReleases(", "_ = permittedReleases(",
				},
			}),
		guardsOf(pkg, "TestRetireNeedsPermissionForEveryKey",
			"retiring keys needs the permission for each", []guard{
				{
					"retire-checks-only-first-key", "authorize.go",
					"range retire.GetKeys() {", "range retire.GetKeys()[:1] {",
				},
			}),
		guardsOf(pkg, "TestEvictionRecordsAuthenticatedIdentity",
			"a client cannot choose the identity in the history", []guard{
				{"eviction-names-forged-identity", "authorize.go", "\tsetByField(request, identity)\n", ""},
			}),
		guardsOf(pkg, "TestRenewSessionFailsUnlessForbiddenKeysAreDetached",
			"a session renews no forbidden key", []guard{
				{
					"detach-failure-dropped", "session.go",
					"return s.detachForbidden(ctx, policy, *r)",
					"_ = s.detachForbidden(ctx, policy, *r)\n\treturn nil",
				},
				{
					"session-policy-before-term-opens", "session.go",
					"!backend.IsLeader()", "false && !backend.IsLeader()",
				},
			}),
		guardsOf(pkg, "TestClusterIDIsCheckedOnEveryPath",
			"a node serves no request for another cluster", []guard{
				{
					"call-ignores-cluster-id", "clusterid.go",
					"g.check(ctx, info.FullMethod); err != nil", "g.check(ctx, info.FullMethod); false",
				},
				{
					"stream-ignores-cluster-id", "clusterid.go",
					"g.check(stream.Context(), info.FullMethod); err != nil",
					"g.check(stream.Context(), info.FullMethod); false",
				},
			}),
		guardsOf(pkg, "TestBackupNeedsAdminPermission",
			"only an administrator gets a backup", []guard{
				{
					"backup-needs-no-permission", "backup.go",
					"access.Requirement{Permission: access.Admin}", "access.Requirement{}",
				},
			}),
		guardsOf(pkg, "TestDeposedLeaderServesNoRead",
			"a quorum confirms every linearizable read", []guard{
				{
					"backup-of-stale-state", "backup.go",
					"s.node.catchUp(ctx); err != nil", "s.node.catchUp(ctx); false",
				},
				{
					"query-precedes-confirmation", "read_consistency.go",
					"var none V", "var none V; early, seen, failed := find(); " +
						"find = func() (V, expirables, error) { return early, seen, failed }",
				},
				{
					"settings-read-without-quorum", "members.go",
					"ConfirmLeadership(ctx); err != nil", "ConfirmLeadership(ctx); false",
				},
			}),
		guardsOf(pkg, "TestClusterChangeForwardedWithoutResponseIsUnknown",
			"a forwarded change without a response may have been applied", []guard{
				{
					"forwarded-change-unknown-as-failed", "members.go",
					"wire.FromCall(err, wire.Mutates)", "wire.FromCall(err, wire.Reads)",
				},
			}),
		guardsOf(pkg, "TestRevocationEndsWaitUnlessGranted",
			"a revocation ends a wait, but hides no grant", []guard{
				{
					"wait-outlives-permission", "authorize.go",
					"acquire.GetWaitMs() > 0", "false && acquire.GetWaitMs() > 0",
				},
				{"revocation-hides-grant", "authorize_revoke.go", "revoked && err != nil", "revoked"},
			}),
		guardsOf(pkg, "TestWatchEndsWhenItsPermissionIsRevoked",
			"a revocation ends a watch", []guard{
				{
					"watch-outlives-permission", "authorize_revoke.go",
					"serve(&streamWithContext{stream, ctx})", "serve(stream)",
				},
			}),
		guardsOf(pkg, "TestClusterIDIsCheckedOnEveryPath",
			"a node serves no HTTP request for another cluster", []guard{
				{
					"http-ignores-cluster-id", "gateway_call.go",
					"len(values) > 0", "len(values) > 0 && name != wire.ClusterHeader",
				},
			}),
		guardsOf(pkg, "TestCertificateCannotPoseAsAnAddress",
			"no identity looks like an address", []guard{
				{
					"certificate-poses-as-address", "credentials.go",
					"!flow.IsIdentity(name)", "false && !flow.IsIdentity(name)",
				},
			}),
	)
}

func accessGuards() []Mutant {
	const pkg = "./internal/server/access"
	return slices.Concat(
		guardsOf(pkg, "TestCheck",
			"a rule that restricts the owner allows no other", []guard{
				{
					"owner-matches-as-prefix", "policy.go",
					"return owner == allowed", "return strings.HasPrefix(owner, allowed)",
				},
				{"forget-ignores-owner", "policy.go", "r == Hold || r == Forget", "r == Hold"},
			}),
	)
}
