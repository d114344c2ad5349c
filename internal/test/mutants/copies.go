package mutants

// localCopies are mutants of the rule that a change to a database's files is stored, or fails.
func localCopies() []Mutant {
	const (
		tenantdb = "proxy/internal/tenantdb"
		local    = tenantdb + "/internal/local"
		verify   = local + "/verify.go"
	)
	return []Mutant{
		{
			Name:    "copy-overwritten-after-a-checkpoint",
			Rule:    "a checkpoint explains only the pages that it has written",
			Edits:   []Edit{{File: verify, Old: "err != nil || len(pages.differs) == 0", New: "true"}},
			Package: "./" + local,
			Test:    "TestOverwriteIsNoticedInEveryStateOfTheWAL",
		},
		{
			Name:    "copy-compared-by-a-sample",
			Rule:    "after another program's write, every page is compared",
			Edits:   []Edit{{File: verify, Old: "pages.sample(limit, c.file.rounds)", New: "pages.sample(sampledPages, c.file.rounds)"}},
			Package: "./" + local,
			Test:    "TestOneChangedPageIsNoticedAnywhere",
		},
		{
			Name:    "copy-time-set-back",
			Rule:    "a write is noticed even if its program sets the file's time back",
			Edits:   []Edit{{File: verify, Old: "changed: changeTime(info)", New: "changed: 0"}},
			Package: "./" + local,
			Test:    "TestOverwriteThatKeepsTheTimeIsNoticed",
		},
		{
			Name:    "copy-wal-truncated",
			Rule:    "a WAL that has lost committed frames fails the copy",
			Edits:   []Edit{{File: verify, Old: "wal.Size() < before.walBytes()", New: "wal.Size() < 0"}},
			Package: "./" + local,
			Test:    "TestTruncatedWALIsNoticed",
		},
		{
			Name:    "copy-reset-before-its-capture",
			Rule:    "the WAL is emptied only after its commits are captured",
			Edits:   []Edit{{File: local + "/reset.go", Old: "c.capture(Processors(nil).Limit(ctx))", New: "ctx.Err()"}},
			Package: "./" + local,
			Test:    "TestResetKeepsTheCommitsThatAreNotCaptured",
		},
		{
			Name:    "exec-succeeds-without-its-database",
			Rule:    "a command that has never read its database has failed",
			Edits:   []Edit{{File: tenantdb + "/edit.go", Old: "!e.copy.Used()", New: "false"}},
			Package: "./" + tenantdb,
			Test:    "TestEditStoresOnlyWhatSQLiteHasCommitted",
		},
	}
}
