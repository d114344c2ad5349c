package mutants

// overlappedWrites are mutants of the rules that let a leader replicate entries while it writes them.
//
// The leader's write runs in the background, and its entries are "pending" until they are durable.
//
// The simulation cannot catch all of these mutants, because the real stores have safeguards of their own: they
// serialize writes, and stop the node when one fails. The remaining mutants name a test whose store does neither.
func overlappedWrites() []Mutant {
	const (
		pkg         = "./raftnet/internal/raftcompat"
		overlapFile = "raftnet/internal/raftcompat/overlap.go"
	)
	// overtakes returns a mutant in which call no longer waits for the pending entries.
	overtakes := func(name, call string) Mutant {
		return Mutant{
			Name: name + "-overtakes-write",
			Rule: "a " + name + " is written after the pending entries",
			Edits: []Edit{{
				File: overlapFile,
				Old:  "s.afterPending(func() error { return " + call + " })",
				New:  call,
			}},
			Package: pkg,
			Test:    "TestOverlappedWriteIsAwaited",
		}
	}
	return []Mutant{
		{
			Name: "follower-overlaps-write",
			Rule: "a follower acknowledges entries only when they are durable",
			Edits: []Edit{{
				File: overlapFile,
				Old:  "s.isLeader() && onlyCommands(entries)",
				New:  "onlyCommands(entries)",
			}},
			Test:  Seeds,
			Check: "durable-ack",
		},
		{
			Name: "configuration-overlaps-write",
			Rule: "only commands are written in the background",
			Edits: []Edit{{
				File: overlapFile,
				Old:  "s.isLeader() && onlyCommands(entries)",
				New:  "s.isLeader()",
			}},
			Package: pkg,
			Test:    "TestOverlappedWriteExcludesOtherEntryTypes",
		},
		{
			Name: "append-overtakes-write",
			Rule: "at most one write is pending",
			// This replaces afterPending with a function that calls its argument at once.
			Edits: []Edit{{
				File: overlapFile,
				Old:  "s.afterPending(func() error {\n",
				New:  "func(write func() error) error { return write() }(func() error {\n",
			}},
			Package: pkg,
			Test:    "TestOverlappedWriteIsAwaited",
		},
		overtakes("term", "s.StableStore.SetUint64(key, value)"),
		overtakes("vote", "s.StableStore.Set(key, value)"),
		overtakes("deletion", "s.LogStore.DeleteRange(low, high)"),
		{
			Name: "apply-overtakes-write",
			Rule: "a leader applies entries only when they are durable",
			Edits: []Edit{{
				File: overlapFile,
				Old:  "f.stores.awaitDurable(entries[len(entries)-1].Index)",
				New:  "f.stores.awaitDurable(0)",
			}},
			Test:  Seeds,
			Check: "lost-write",
		},
		{
			Name: "commit-overtakes-write",
			Rule: "the commit index that a leader sends excludes its pending entries",
			Edits: []Edit{{
				File: overlapFile,
				Old:  "args.LeaderCommitIndex = w.first() - 1",
				New:  "",
			}},
			Test:  Seeds,
			Check: "durable-commit",
		},
		{
			Name: "commit-after-failed-write",
			Rule: "a failed write stays pending",
			Edits: []Edit{{
				File: overlapFile,
				Old:  "if w.err == nil {",
				New:  "if true {",
			}},
			Package: pkg,
			Test:    "TestOverlappedWriteThatFailsIsNeverApplied",
		},
		{
			Name: "apply-after-failed-write",
			Rule: "the entries of a failed write are not applied",
			Edits: []Edit{{
				File: overlapFile,
				Old:  "return make([]any, len(entries))",
				New:  "",
			}},
			Package: pkg,
			Test:    "TestOverlappedWriteThatFailsIsNeverApplied",
		},
		{
			Name: "snapshot-after-failed-write",
			Rule: "no snapshot covers entries that were skipped",
			Edits: []Edit{{
				File: overlapFile,
				Old:  "if f.err != nil {",
				New:  "if false {",
			}},
			Package: pkg,
			Test:    "TestOverlappedWriteThatFailsIsNeverApplied",
		},
		{
			Name: "full-disk-accepts-write",
			Rule: "a full disk rejects entries before they are sent",
			// The edits move accepted() before the step that can reject the entries.
			Edits: []Edit{
				{
					File: "internal/consensus/storage/log.go",
					Old:  "\taccepted()\n",
					New:  "",
				},
				{
					File: "internal/consensus/storage/log.go",
					Old:  "c, next, err := l.planAppendLocked(logs)",
					New:  "accepted()\n\tc, next, err := l.planAppendLocked(logs)",
				},
			},
			Package: "./internal/consensus/storage",
			Test:    "TestFullDiskRejectsOnlyGrowth",
		},
	}
}
