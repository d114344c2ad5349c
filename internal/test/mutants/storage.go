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
