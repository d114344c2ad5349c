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
