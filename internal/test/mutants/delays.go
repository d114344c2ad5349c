package mutants

import "slices"

// delayedRows are mutants of the rows that the state machine keeps out of its file for a while.
func delayedRows() []Mutant {
	const pkg = "./fsm"
	return slices.Concat(
		guardsOf(pkg, "TestDelayedRowsChangeNoResult", "the state is the file together with the delayed rows", []guard{
			{"lookup-skips-delayed-row", "overlay.go", "Get(row{key: key}); ok {", "Get(row{key: key}); ok && false {"},
			{"delayed-deletion-ignored", "overlay.go", "Get(row{key: key}); ok {", "Get(row{key: key}); ok && r.exists() {"},
			{"file-wins-over-delayed-row", "overlay.go", "Item().key <= string(fileKey)", "Item().key < string(fileKey)"},
			{"scan-skips-delayed-rows", "readtx.go", "concrete(rows).Copy()", "newRows(); _ = rows"},
			{"get-skips-delayed-record", "appliedview.go", "records.Set(r)", "_ = r"},
			{"restore-keeps-delayed-rows", "appliedview.go", "\tv.delayed = newDelayedRows()\n", ""},
			{"shrunk-record-stays-urgent", "delayed.go", "d.urgent[bucket].Delete(r)", "_ = r"},
			{"due-deletion-not-written", "writebuffer.go", "range rows {\n", "range rows {\nif !r.exists() { continue }\n"},
		}),
		guardsOf(pkg, "TestLargeRowsAndDeletionsAreNotDelayed", "no delayed row slows down a flush or a scan", []guard{
			{"deletion-is-delayed", "delayed.go", "!r.exists() || ", ""},
			{"large-row-is-delayed", "delayed.go", " || r.bytes() > 2<<10", ""},
		}),
		guardsOf(pkg, "TestStoreAgreesWithAMap", "the filter of a leaf excludes no key that exists", []guard{
			{"filter-lacks-last-key", "leaffilter.go", "range leaf.count() {", "range leaf.count() - 1 {"},
		}),
		guardsOf(pkg, "TestHashedKeysSharePagesWithinTheLimit", "delayed rows take bounded memory, and share pages", []guard{
			{"delay-ignores-limit", "delayed.go", "min(l.DelayedBytes, ", "min(1<<30, "},
			{"no-row-is-delayed", "writebuffer.go", "sweep(b.delayLimit)", "sweep(0)"},
		}),
	)
}

// commitNotices are mutants of how a leader sends its commit index.
func commitNotices() []Mutant {
	const pkg = "./raftnet/internal/raftcompat"
	return slices.Concat(
		guardsOf(pkg, "TestFollowerLearnsOfACommitAtOnce", "a follower learns of a commit once the leader's copy is durable", []guard{
			{"commit-waits-for-timer", "notice.go", "\tf.notifier.applying(entries[len(entries)-1])\n", ""},
			{
				"notice-overtakes-write", "node.go",
				"raft.NewRaft(cfg.Raft, machine, ", "raft.NewRaft(cfg.Raft, notifyingFSM{machine, n.notifier}, ",
			},
		}),
		guardsOf(pkg, "TestNoticeOmitsEntriesOfALaterTerm", "a notice commits only entries of the sender's own log as the leader", []guard{
			{"former-leader-sends-notice", "notice.go", " && a.notice.Term == t.appliedTerm", ""},
		}),
		guardsOf(pkg, "TestBusyLeaderSendsNoNotices", "under load, the next entry carries the commit index", []guard{
			{"notice-for-every-entry", "notice_pace.go", "\t\treturn noticeLinger\n", ""},
		}),
		guardsOf(pkg, "TestHeldNoticeDelaysNoEntry", "a notice that is held back delays no entry", []guard{
			{"held-notice-misses-entry", "notice.go", "t.lastIndex > args.PrevLogEntry", "false"},
		}),
	)
}
