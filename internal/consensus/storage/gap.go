package storage

// Contents holds the indexes of the log and the snapshots in a directory.
type Contents struct {
	// First and Last are the range of the log, both 0 if it is empty.
	First, Last uint64
	// Snapshot is the index of the newest usable snapshot, or 0 if there is none. SnapshotIndex is
	// that of the newest snapshot that was ever finished: the log may have been truncated up to
	// there.
	Snapshot, SnapshotIndex uint64
}

// CheckGap returns a [*GapError] if the log does not continue where the newest usable snapshot
// ends, or if both together end before the newest snapshot that was ever finished. raft itself
// would start with the older state (RW23). dir is only used in the error.
func CheckGap(dir string, e Contents) error {
	gap := GapError{Dir: dir, From: e.Snapshot + 1, Snapshot: e.Snapshot}
	switch {
	case e.Last > e.Snapshot && e.First > e.Snapshot+1: // for example, a snapshot up to 9 and a log from 12
		gap.To = e.First - 1
	case max(e.Last, e.Snapshot) < e.SnapshotIndex: // a newer snapshot was lost, and the log does not reach it
		gap.From = max(e.Last, e.Snapshot) + 1
		gap.To = e.SnapshotIndex
	default:
		return nil
	}
	return &gap
}
