package mutants

// syncs are mutants that lose data in a power failure, but not when a process is killed.
func syncs() []Mutant {
	const (
		atomicFile     = "internal/base/atomicfile/atomicfile.go"
		commandPackage = "./cmd/leasenode"
		traceTest      = "TestSyncsCoverEveryFileAndName"
	)
	return []Mutant{
		{
			Name: "log-is-never-synced",
			Rule: "an entry or a vote is on the disk before its write returns",
			Edits: []Edit{{
				File: "internal/consensus/storage/bolt.go",
				Old:  "			MsgpackUseNewTimeFormat: true,\n",
				New:  "			MsgpackUseNewTimeFormat: true,\n			NoSync: true,\n",
			}},
			Package: "./internal/consensus/storage",
			Test:    "TestStoresSyncBeforeTheyReturn",
		},
		{
			Name:    "rename-without-sync",
			Rule:    "a file is synced before it gets its name",
			Edits:   []Edit{{File: atomicFile, Old: "errors.Join(temp.Sync(), temp.Close())", New: "temp.Close()"}},
			Package: commandPackage,
			Test:    traceTest,
		},
		{
			Name:    "new-name-not-synced",
			Rule:    "a file's directory is synced after the rename",
			Edits:   []Edit{{File: atomicFile, Old: "return SyncDir(filepath.Dir(path))", New: "return nil"}},
			Package: commandPackage,
			Test:    traceTest,
		},
		{
			Name:    "data-directory-not-synced",
			Rule:    "the parent of a new data directory is synced",
			Edits:   []Edit{{File: atomicFile, Old: "return SyncDir(parent)", New: "return nil"}},
			Package: commandPackage,
			Test:    traceTest,
		},
		{
			Name:    "snapshot-sum-not-synced",
			Rule:    "a snapshot is durable before the log is truncated",
			Edits:   []Edit{{File: "internal/consensus/storage/snapshot.go", Old: "err = f.Sync()", New: "err = nil"}},
			Package: commandPackage,
			Test:    traceTest,
		},
	}
}
