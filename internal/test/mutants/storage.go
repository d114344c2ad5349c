package mutants

import "slices"

// journals are mutants of package storage that lose an acknowledged write in the journal, or miss such a loss.
func journals() []Mutant {
	const pkg = "./internal/consensus/storage"
	return slices.Concat(
		guardsOf(pkg, "TestJournalSurvivesEveryCrash", "the journal keeps every acknowledged write through a crash", []guard{
			{"journal-is-not-synced", "journal.go", "err = j.file.Sync()", "err = nil"},
			{
				"journal-move-recorded-early", "journal.go",
				"checkpoint{moved: u.newest, blocks: j.blocks}.before(u.metadata), Put: u.entries}",
				"checkpoint{moved: u.newest, blocks: j.blocks}.before(u.metadata)}\n" +
					"\t_ = j.store.Write(c)\n\tc.Put = u.entries",
			},
			{"journal-frees-unmoved-blocks", "journal.go", "j.unmoved.blocks -= u.blocks", "j.unmoved.blocks = 0"},
			{"journal-overwrites-block", "journal.go", "j.state().blocks+blocks > j.blocks;", "j.state().blocks+blocks > j.blocks+1;"},
			{"journal-deletes-before-move", "journal.go", "len(u.entries) > 0 { // c may", "false { // c may"},
			{"journal-stop-drops-entries", "journal.go", "LogChange{Metadata: u.metadata, Put: u.entries}", "LogChange{Metadata: u.metadata}"},
			{"journal-reuses-torn-number", "journal_open.go", "j.highest, j.next = tail.highest,", "j.highest, j.next = tail.newest,"},
			{"journal-resumes-at-start", "journal_open.go", "tail.highest, tail.end", "tail.highest, 0"},
			{"journal-trusts-failed-sync", "journal_open.go", "j.writeBlocks(tail.last, start)", "j.writeBlocks(nil, start)"},
			{"journal-resumes-unsynced", "journal_open.go", "return j.file.Sync()", "return nil"},
		}),
		guardsOf(pkg, "TestStoresSyncBeforeTheyReturn", "an entry or a vote is on the disk before its write returns", []guard{
			{"journal-sync-does-nothing", "journal_open.go", "return syncData(f.File)", "return nil"},
		}),
		guardsOf(pkg, "TestJournalDetectsALostWriteBeforeTheLast", "only the last record may be torn", []guard{
			{"journal-skips-incomplete-record", "journal_read.go", "!whole && number != highest", "false"},
		}),
	)
}

// diskFaults are mutants of package storage that mishandle a failed system call or a corrupt sector.
func diskFaults() []Mutant {
	const pkg = "./internal/consensus/storage"
	return slices.Concat(
		guardsOf(pkg, "TestFailedSystemCallIsNeverAcknowledged", "a failed write or sync is final", []guard{
			{
				"journal-sync-is-retried", "journal_linux.go",
				"err := unix.Fdatasync(int(f.Fd()))\n",
				"err := unix.Fdatasync(int(f.Fd()))\nif errors.Is(err, unix.EIO) { err = unix.Fdatasync(int(f.Fd())) }\n",
			},
			{
				"journal-write-error-dropped", "journal.go",
				"int64(start)*blockBytes); err != nil {", "int64(start)*blockBytes); errors.Is(err, io.ErrShortWrite) {",
			},
		}),
		guardsOf(pkg, "TestFailedSystemCallFailsAStart", "a node relies only on what it has synced", []guard{
			{
				"journal-resume-sync-error-dropped", "journal_open.go",
				"return j.file.Sync()", "_ = j.file.Sync()\nreturn nil",
			},
		}),
		guardsOf(pkg, "TestFailedSystemCallFailsASnapshot", "a snapshot counts only once it is synced", []guard{
			{"checksum-file-sync-error-dropped", "snapshot.go", "err = f.Sync()", "_ = f.Sync()"},
		}),
		guardsOf(pkg, "TestJournalRepairsOnlyFreeBlocks", "only a block that the log does not need is repaired", []guard{
			{"journal-repairs-needed-block", "journal_read.go", "if number > moved {", "if false {"},
			{"journal-repairs-unknown-block", "journal_read.go", "return number, isFree", "return number, true"},
		}),
		guardsOf(pkg, "TestOpenRepairsAnUnusedSectorAfterACrash", "a repair reaches the disk", []guard{
			{
				"journal-repair-is-not-written", "journal_open.go",
				"j.writeBlocks(content, block)", "j.writeBlocks(content[:0], block)",
			},
		}),
	)
}
