package mutants

// servers are mutants of the rules that tell a bucket from its copy on another server.
func servers() []Mutant {
	const (
		pkg         = "./proxy/internal/tenantdb"
		serversFile = "proxy/internal/tenantdb/servers.go"
		probeFile   = "proxy/internal/tenantdb/probe.go"
		witnessFile = "proxy/internal/tenantdb/witness.go"
		adoptFile   = "proxy/internal/tenantdb/adopt.go"
	)
	return []Mutant{
		{
			Name:    "server-never-listed",
			Rule:    "a proxy lists its address of the store",
			Edits:   []Edit{{File: "proxy/database.go", Old: "store.Join(", New: "store.Bind("}},
			Package: "./proxy",
			Test:    "TestReplicaOnACopyOfTheBucketExitsAndOneOnAnAliasServes",
		},
		{
			Name:    "server-accepted-without-its-probe",
			Rule:    "an unlisted address is accepted only if its probe is in the bound store",
			Edits:   []Edit{{File: probeFile, Old: "if !seen {", New: "if !seen && false {"}},
			Package: pkg,
			Test:    "TestCopyOnAnotherServerIsRejectedAndAnAliasIsNot",
		},
		{
			Name:    "server-accepted-without-a-witness",
			Rule:    "a probe that nobody can look for proves nothing",
			Edits:   []Edit{{File: probeFile, Old: `return fmt.Errorf("%w, and %w", errNoVerdict, err)`, New: "return nil"}},
			Package: pkg,
			Test:    "TestAddressThatNobodyCanCheckIsNotAccepted",
		},
		{
			Name:    "server-accepted-after-one-probe",
			Rule:    "every probe must be seen, because replication can deliver some in time",
			Edits:   []Edit{{File: probeFile, Old: "*passed < probeRounds;", New: "*passed < 1;"}},
			Package: pkg,
			Test:    "TestEveryProbeMustBeSeen",
		},
		{
			Name:    "server-accepted-by-an-earlier-answer",
			Rule:    "an answer counts only for the probe that it names",
			Edits:   []Edit{{File: probeFile, Old: "answer.Attributes[probeAttribute] != question[probeAttribute]", New: "answer.Epoch == 0"}},
			Package: pkg,
			Test:    "TestCopyOnAnotherServerIsRejectedAndAnAliasIsNot",
		},
		{
			Name:    "server-vouched-for-by-a-deposed-proxy",
			Rule:    "a proxy answers only while its binding is valid",
			Edits:   []Edit{{File: probeFile, Old: "s.checkRecord(looking); err != nil", New: "s.checkRecord(looking); err != nil && false"}},
			Package: pkg,
			Test:    "TestDeposedProxyVouchesForNoAddress",
		},
		{
			Name:    "servers-both-listed-as-the-first",
			Rule:    "only one address is listed unchecked",
			Edits:   []Edit{{File: serversFile, Old: "checked.isEmpty() && !l.isEmpty()", New: "false"}},
			Package: pkg,
			Test:    "TestOnlyOneOfTwoFirstServersIsListed",
		},
		{
			Name:    "server-listed-after-an-adoption",
			Rule:    "a proof counts only for the binding under which it was made",
			Edits:   []Edit{{File: serversFile, Old: " || p.record.Serial != checked.Serial", New: ""}},
			Package: pkg,
			Test:    "TestProofDoesNotOutliveItsBinding",
		},
		{
			Name:    "server-on-loopback-listed-for-all-hosts",
			Rule:    "a loopback address is listed only for its host",
			Edits:   []Edit{{File: serversFile, Old: " && listed.Host == s.Host", New: ""}},
			Package: pkg,
			Test:    "TestLoopbackAddressCountsOnlyOnItsHost",
		},
		{
			Name:    "server-change-needs-no-adoption",
			Rule:    "the same location on another server is not bound already",
			Edits:   []Edit{{File: adoptFile, Old: ` && adoption.FormerServer == "" {`, New: " {"}},
			Package: pkg,
			Test:    "TestAdoptionOfACopyOnAnotherServerComparesAndDeposes",
		},
		{
			Name:    "replica-serves-without-a-proof",
			Rule:    "a replica takes no key before a running one has seen its probe",
			Edits:   []Edit{{File: "proxy/serve.go", Old: "p.databases != nil && !wakeup.Await(p.serving, p.storeProved)", New: "false"}},
			Package: "./proxy",
			Test:    "TestStartWaitsOnlyForAReplicaThatMayStillRun",
		},
		{
			Name:    "replica-ignores-its-failed-proof",
			Rule:    "a replica whose probe was not seen exits",
			Edits:   []Edit{{File: witnessFile, Old: "return group, err", New: "return group, nil"}},
			Package: "./proxy",
			Test:    "TestReplicasThatStartTogetherServeOnlyOneStore",
		},
		{
			Name:    "witness-has-no-successor",
			Rule:    "the witness's lease is free only if no replica with a proof runs",
			Edits:   []Edit{{File: witnessFile, Old: "held, _ = h.Await(ctx, m.config.Store.witnessKey(), inGroup(group))", New: "held = nil"}},
			Package: "./proxy",
			Test:    "TestReplicaOnACopyAtTheSameLocationExits",
		},
		{
			Name:    "silence-counts-as-a-proof",
			Rule:    "a slow replica is not an absent one",
			Edits:   []Edit{{File: witnessFile, Old: "case ctx.Err() != nil:\n", New: "case ctx.Err() != nil:\n\t\tcase !isVerdict(err):\n\t\t\treturn group, nil\n"}},
			Package: "./proxy",
			Test:    "TestReplicaJoinsASlowOne",
		},
		{
			Name: "quota-counts-as-a-proof",
			Rule: "a replica that cannot send its probe has proved nothing",
			Edits: []Edit{{
				File: witnessFile, Old: "case ctx.Err() != nil:\n",
				New: "case ctx.Err() != nil:\n\t\tcase lease.CodeOf(err) == lease.CodeExhausted:\n\t\t\treturn group, nil\n",
			}},
			Package: "./proxy",
			Test:    "TestQuotaIsNoProofOfTheStore",
		},
		{
			Name:    "proof-outlasts-its-group",
			Rule:    "a replica that waits for the witness's lease proves itself again if another has found that free",
			Edits:   []Edit{{File: witnessFile, Old: "err == nil && current != group", New: "err == nil && current != group && false"}},
			Package: "./proxy",
			Test:    "TestReplicasThatReturnDoNotServeBesideACopy",
		},
		{
			Name:    "any-group-answers",
			Rule:    "only the group that a replica joins can prove its store",
			Edits:   []Edit{{File: probeFile, Old: `asked != "" && asked != group`, New: `asked != "" && false`}},
			Package: "./proxy",
			Test:    "TestReplicasThatReturnDoNotServeBesideACopy",
		},
		{
			Name:    "any-answer-counts",
			Rule:    "a replica of a release without groups proves nothing",
			Edits:   []Edit{{File: probeFile, Old: "answer.Attributes[groupAttribute] != question[groupAttribute]", New: "false"}},
			Package: "./proxy",
			Test:    "TestAnswerFromOutsideTheGroupIsNoProof",
		},
		{
			Name:    "tenant-starts-during-a-new-proof",
			Rule:    "a replica opens no database while another group may have another store",
			Edits:   []Edit{{File: "proxy/internal/tenantdb/open.go", Old: "m.awaitNewProof(ctx); err != nil", New: "ctx.Err(); err != nil"}},
			Package: pkg,
			Test:    "TestNoDatabaseOpensUntilANewProofArrives",
		},
		{
			Name:    "replica-ready-during-a-new-proof",
			Rule:    "a replica is not ready while another group may have another store",
			Edits:   []Edit{{File: witnessFile, Old: "m.lacksProof.Store(ctx.Err() == nil)", New: ""}},
			Package: "./proxy",
			Test:    "TestReplicaThatReturnsIsNotReadyUntilItHasANewProof",
		},
		{
			Name: "new-proof-waits-for-a-stuck-look",
			Rule: "a replica notices another group, even if its look for a probe cannot be canceled",
			Edits: []Edit{{
				File: witnessFile,
				Old:  "m.goUnlessClosed(func() { m.config.Store.answerProbes(ctx, group, m.config.Log) })",
				New:  "var g sync.WaitGroup; defer g.Wait(); g.Go(func() { m.config.Store.answerProbes(ctx, group, m.config.Log) })",
			}},
			Package: "./proxy",
			Test:    "TestStuckLookDoesNotKeepAReplicaServingBesideACopy",
		},
		{
			Name:    "probe-read-instead-of-listed",
			Rule:    "a probe in a bucket counts only if it is listed",
			Edits:   []Edit{{File: probeFile, Old: "if s.remote != nil { // a start", New: "if false { // a start"}},
			Package: pkg,
			Test:    "TestProbeThatIsNotListedYetDoesNotCount",
		},
		{
			Name:    "server-unlisted-without-its-description",
			Rule:    "an address is listed whatever the store denies",
			Edits:   []Edit{{File: serversFile, Old: "_ = s.putBytes(ctx, descriptionName(own.ID), append(description, '\\n'))", New: "if err := s.putBytes(ctx, descriptionName(own.ID), description); err != nil {\nreturn err\n}"}},
			Package: "./proxy",
			Test:    "TestCopyOnAnotherServerIsRejectedWhateverTheStoreDenies",
		},
	}
}
