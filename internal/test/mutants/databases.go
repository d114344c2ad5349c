package mutants

// databases are mutants of the rules by which a tenant's database passes from one owner to the next. Package tenantdb
// states those rules. Those that span several layers are tested with whole proxies.
func databases() []Mutant {
	const (
		pkg      = "./proxy"
		tenantdb = "proxy/internal/tenantdb"
	)
	return []Mutant{
		{
			Name: "database-lease-checked-before-upload",
			Rule: "a response leaves only if the lease is held after its commits are stored",
			Edits: []Edit{
				{
					File: "proxy/output.go",
					Old:  "func (e *exchange) gate(b barriers) error {",
					New:  "func (e *exchange) gate(b barriers) error {\nchecked := e.checkOwnership()",
				},
				{File: "proxy/output.go", Old: "return e.checkOwnership()", New: "return checked"},
			},
			Package: pkg,
			Test:    "TestGateChecksTheLeaseAfterTheUpload",
		},
		{
			Name:    "leader-serves-without-its-database",
			Rule:    "a leader's start is complete only when it has opened its database",
			Edits:   []Edit{{File: "proxy/leader.go", Old: "t.database == nil || t.database.Used()", New: "true"}},
			Package: pkg,
			Test:    "TestLeaderServesNothingUntilItHasOpenedItsDatabase",
		},
		{
			Name:    "leader-start-stored-in-part",
			Rule:    "a leader's start is stored together or never",
			Edits:   []Edit{{File: "proxy/leader.go", Old: "databases.OpenTentativelyInWAL", New: "databases.Open"}},
			Package: pkg,
			Test:    "TestLeaderStartIsStoredTogetherOrNever",
		},
		{
			Name:    "leader-released-without-its-exit",
			Rule:    "a leader's lease is released only if its run is known to be over",
			Edits:   []Edit{{File: "proxy/tenant.go", Old: "inst.end(errExitUnknown)", New: ""}},
			Package: pkg,
			Test:    "TestLeaderThatSurvivesSIGKILLLosesItsLeaseByExpiry",
		},
		{
			Name: "database-without-a-marker",
			Rule: "a new owner marks the version that it has restored, so that late uploads are ignored",
			Edits: []Edit{{
				File: "proxy/internal/tenantdb/upload.go",
				Old:  "if marked {",
				New:  "if marked || !marker.Version.IsZero() {",
			}},
			Package: pkg,
			Test:    "TestRestoreDecidesTheFateOfALateUpload",
		},
		{
			Name: "database-accepted-without-a-marker",
			Rule: "an owner that waits for a start callback marks that version afterward",
			Edits: []Edit{{
				File: tenantdb + "/open.go",
				Old:  "if d.objects.IsEmpty() {",
				New:  "if true {",
			}},
			Package: pkg,
			Test:    "TestRestoreDecidesTheFateOfALateUpload",
		},
		{
			Name: "database-deleted-without-the-lease",
			Rule: "an owner deletes an object only if it has renewed its lease after storing the replacement",
			Edits: []Edit{{
				File: "proxy/internal/tenantdb/tenant.go",
				Old:  "held.Renew(ctx)",
				New:  "ctx.Err()",
			}},
			Package: pkg,
			Test:    "TestDeletionNeedsTheLease",
		},
		{
			Name: "database-forgotten-and-restored",
			Rule: "an epoch that was declared erased is not restored",
			Edits: []Edit{{
				File: "proxy/internal/tenantdb/tenant.go",
				Old:  "t.list(ctx, t.store.epoch(held.ForgottenAtEpoch()))",
				New:  "t.list(ctx, catalog.Epoch{})",
			}},
			Package: "./proxy/internal/tenantdb",
			Test:    "TestForgetDuringAnUploadLeavesAnEmptyDatabase",
		},
		{
			Name: "database-first-upload-without-the-lease",
			Rule: "a new tenant's first file follows only if the lease still runs after its marker",
			Edits: []Edit{{
				File: tenantdb + "/upload.go",
				Old:  "d.lease.AwaitHeld(d.usable)",
				New:  "error(nil)",
			}},
			Package: pkg,
			Test:    "TestFirstUploadOfANewTenantIsNeverLate",
		},
		{
			Name: "database-merged-across-epochs",
			Rule: "a merge stays within its epoch, unless it gives a snapshot",
			Edits: []Edit{{
				File: tenantdb + "/internal/catalog/compaction.go",
				Old:  "for first > own && chain",
				New:  "for first > 0 && chain",
			}},
			Package: "./" + tenantdb + "/internal/catalog",
			Test:    "TestCompactionStaysInItsEpochUnlessItGivesASnapshot",
		},
		{
			Name:    "history-archived-without-the-lease",
			Rule:    "an owner archives an upload only if it has renewed its lease after storing it",
			Edits:   []Edit{{File: tenantdb + "/collector.go", Old: "c.held.Renew(ctx)", New: "ctx.Err()"}},
			Package: "./" + tenantdb,
			Test:    "TestFormerOwnerArchivesNoStray",
		},
		{
			Name:    "history-outlasts-an-erasure",
			Rule:    "an erasure deletes the history",
			Edits:   []Edit{{File: tenantdb + "/erase.go", Old: "archive.forgotten...", New: "archive.tempFiles..."}},
			Package: "./" + tenantdb,
			Test:    "TestErasureDeletesTheHistory",
		},
		{
			Name:    "history-logged-across-a-gap",
			Rule:    "a log has every upload of its period",
			Edits:   []Edit{{File: tenantdb + "/internal/catalog/archive.go", Old: "c.follows(u.File, previous)", New: "true"}},
			Package: "./" + tenantdb,
			Test:    "TestDamagedUploadLeavesAGapInTheHistory",
		},
		{
			Name: "database-strays-deleted",
			Rule: "only known ancestors of the head are deleted",
			Edits: []Edit{{
				File: tenantdb + "/internal/catalog/garbage.go",
				Old:  "if !ancestors.includes(f.Version) {",
				New:  "if false {",
			}},
			Package: "./" + tenantdb,
			Test:    "TestObjectsThatWereAbsentAreKeptAndCanBeExported",
		},
		{
			Name:    "database-stale-copy-continued",
			Rule:    "a cached database is continued only if the head descends from it",
			Edits:   []Edit{{File: tenantdb + "/tenant.go", Old: "c.Descends(v, r.present.Version)", New: "true"}},
			Package: "./" + tenantdb,
			Test:    "TestStandbyForgetsAStray",
		},
		{
			Name:    "database-damaged-copy-continued",
			Rule:    "a cached database is continued only if its seal is intact",
			Edits:   []Edit{{File: tenantdb + "/internal/local/restore.go", Old: " || !r.Present.isIntact(d)", New: ""}},
			Package: "./" + tenantdb,
			Test:    "TestStandbyWithADamagedCopyRestoresTheHead",
		},
		{
			Name:    "database-deleted-without-an-audit",
			Rule:    "an owner repairs the store before it deletes its local files",
			Edits:   []Edit{{File: tenantdb + "/vanished.go", Old: "return l.lacks(chain)", New: "return nil"}},
			Package: "./" + tenantdb,
			Test:    "TestCloseStoresVanishedFilesAgain",
		},
		{
			Name:    "database-repaired-by-former-owner",
			Rule:    "only the holder of the lease repairs the store",
			Edits:   []Edit{{File: tenantdb + "/vanished.go", Old: "_ = d.lease.Renew(ctx)", New: "_ = ctx"}},
			Package: "./" + tenantdb,
			Test:    "TestFormerOwnerRepairsAndKeepsNothing",
		},
		{
			Name:    "database-repaired-oldest-first",
			Rule:    "an interrupted repair does not make an older version the current one",
			Edits:   []Edit{{File: tenantdb + "/vanished.go", Old: "slices.Backward(files)", New: "files"}},
			Package: "./" + tenantdb,
			Test:    "TestRepairThatOutlastsItsLeaseHidesNoWrite",
		},
		{
			Name:    "database-marked-by-former-owner",
			Rule:    "a former owner does not mark its version as the last",
			Edits:   []Edit{{File: tenantdb + "/database.go", Old: "if fenced && (", New: "if false && fenced && ("}},
			Package: "./" + tenantdb,
			Test:    "TestFormerOwnerMarksNoFinalVersion",
		},
		{
			Name:    "database-closed-after-release",
			Rule:    "after the application's exit, the databases close before their keys are released",
			Edits:   []Edit{{File: "proxy/instance.go", Old: "inst.awaitDatabases()", New: ""}},
			Package: "./proxy",
			Test:    "TestExitOfTheApplicationRepairsTheStore",
		},
		{
			Name:    "database-key-released-without-exit",
			Rule:    "an abandoned key whose database has closed is released only if the application has exited",
			Edits:   []Edit{{File: "proxy/database.go", Old: "if !wakeup.Await(r.holding, r.exited) {", New: "if false {"}},
			Package: "./proxy",
			Test:    "TestExitThatIsNotProvedReleasesNoKeyWhoseDatabaseHasClosed",
		},
		{
			Name:    "database-kept-copy-erased-by-another-cluster",
			Rule:    "an erasure deletes no kept copy of another cluster's service",
			Edits:   []Edit{{File: tenantdb + "/kept.go", Old: "if l.Cluster == p.cluster {", New: "if true {"}},
			Package: "./" + tenantdb,
			Test:    "TestFloorCoversOnlyTheCopiesOfItsOwnService",
		},
		{
			Name:    "database-repaired-after-erasure",
			Rule:    "erased files are not uploaded again, even if the lease has not heard of the erasure",
			Edits:   []Edit{{File: tenantdb + "/vanished.go", Old: " || !oldest.After(d.manager.floor(d.lease.Key()))", New: ""}},
			Package: "./" + tenantdb,
			Test:    "TestOwnerRepairsNothingBelowTheWatchedFloor",
		},
		{
			Name:    "database-recreated-from-cache",
			Rule:    "a cached copy, which may be out of date, does not replace an absent tenant",
			Edits:   []Edit{{File: tenantdb + "/vanished.go", Old: "if !l.Head().IsZero() {", New: "if true {"}},
			Package: "./" + tenantdb,
			Test:    "TestStandbyKeepsTheCopyOfAnAbsentTenantOnlyAtATakeover",
		},
		{
			Name: "database-manifest-trusted-forever",
			Rule: "an upload counts only after a recent read of the manifest",
			Edits: []Edit{{
				File: tenantdb + "/binding.go",
				Old:  "b.clock.Monotonic() - manifestTrust",
				New:  "-time.Hour",
			}},
			Package: "./" + tenantdb,
			Test:    "TestAdoptionKeepsEveryWriteThatTheFormerClusterAcknowledges",
		},
		{
			Name: "database-adopted-without-waiting",
			Rule: "an adoption waits until no former proxy trusts the manifest",
			Edits: []Edit{{
				File: tenantdb + "/adopt.go",
				Old:  "time.After(adoptionWait)",
				New:  "time.After(0)",
			}},
			Package: "./" + tenantdb,
			Test:    "TestAdoptionKeepsEveryWriteThatTheFormerClusterAcknowledges",
		},
		{
			Name: "database-record-not-reread",
			Rule: "an owner reads the binding after it has acquired its lease",
			Edits: []Edit{{
				File: tenantdb + "/tenant.go",
				Old:  "return t.store.checkBinding(ctx)",
				New:  "return nil",
			}},
			Package: "./" + tenantdb,
			Test:    "TestAdoptionOfACopyDeposesTheOwnersOnTheOriginal",
		},
		{
			Name: "database-checkpoint-counts-as-stored",
			Rule: "a commit that a checkpoint includes still needs an upload",
			Edits: []Edit{{
				File: tenantdb + "/upload.go",
				Old:  "checkpointed, err = d.checkpoint()",
				New:  "checkpointed, err = d.checkpoint()\nd.mu.Lock()\nd.storedState = checkpointed\nd.mu.Unlock()",
			}},
			Package: "./" + tenantdb,
			Test:    "TestCommitAroundACheckpointIsStoredBeforeItsResponse",
		},
		{
			Name: "erase-failed-history-listing-ignored",
			Rule: "an erasure that cannot list the history is repeated",
			Edits: []Edit{
				{File: tenantdb + "/erase.go", Old: "archive, archiveErr :=", New: "archive, _ :="},
				{File: tenantdb + "/erase.go", Old: "errors.Join(archiveErr, err)", New: "err"},
			},
			Package: "./" + tenantdb,
			Test:    "TestErasureIsRepeatedAfterAnyFailure",
		},
		{
			Name: "erase-failed-kept-copy-ignored",
			Rule: "an erasure that cannot delete a kept copy is repeated",
			Edits: []Edit{{
				File: tenantdb + "/kept.go",
				Old:  "err = errors.Join(err, removeErr)",
				New:  "",
			}},
			Package: "./" + tenantdb,
			Test:    "TestErasureOfAKeptCopyIsRepeatedAfterALocalFailure",
		},
		{
			Name: "close-failed-last-upload-ignored",
			Rule: "a close reports the commits that it could not capture after its first upload",
			Edits: []Edit{{
				File: tenantdb + "/database.go",
				Old:  "\t\terr = d.Barrier().Wait(context.Background())\n\t\tif",
				New:  "\t\t_ = d.Barrier().Wait(context.Background())\n\t\tif",
			}},
			Package: "./" + tenantdb,
			Test:    "TestCloseReportsCommitsThatItCannotCapture",
		},
		{
			Name: "close-after-exit-discards-silently",
			Rule: "a close after the application's exit reports commits that the local disk has cost",
			Edits: []Edit{{
				File: tenantdb + "/database.go",
				Old:  "return d.storeAndDiscard(ctx) //",
				New:  "d.discardUnstored()\nreturn nil //",
			}},
			Package: "./" + tenantdb,
			Test:    "TestCloseReportsCommitsThatItCannotCapture",
		},
		{
			Name: "adopt-failed-retirement-ignored",
			Rule: "an adoption binds nothing while a floor of another generation is left",
			Edits: []Edit{{
				File: tenantdb + "/adopt.go",
				Old:  "err = errors.Join(err, o.Err)",
				New:  "_ = o",
			}},
			Package: "./" + tenantdb,
			Test:    "TestAdoptionByAnotherClusterFailsAndCanBeRepeatedAfterAnyFailure",
		},
		{
			Name: "adopt-awaits-one-owner",
			Rule: "an adoption waits for the lease of every owner",
			Edits: []Edit{{
				File: tenantdb + "/adopt.go",
				Old:  "range owners {",
				New:  "range owners[:min(1, len(owners))] {",
			}},
			Package: "./" + tenantdb,
			Test:    "TestAdoptionOfACopyFailsAndCanBeRepeatedAfterAnyFailure",
		},
	}
}
