package storage

// Contents holds the indexes of the log and the snapshots in a directory.
type Contents struct {
	// First and Last are the range of the log, both 0 if it is empty.
	First, Last uint64
	// Snapshot is the index of the newest usable snapshot, or 0 if there is none.
	Snapshot uint64
	// SnapshotIndex is the index of the newest snapshot that was ever finished. It is higher than Snapshot if that
	// snapshot has since been lost or corrupted. The log may have been truncated up to SnapshotIndex.
	SnapshotIndex uint64
}

// CheckGap returns a [*GapError] if some entries are in neither the log nor the newest usable snapshot. That can happen
// when the newest snapshot is corrupt, and only an older one is usable. raft does not check for it, and would start
// with the older state (RW23 in docs/internals/raft-workarounds.md). dir is only used in the error.
func CheckGap(dir string, e Contents) error {
	gap := GapError{Dir: dir, From: e.Snapshot + 1, Snapshot: e.Snapshot}
	switch {
	case e.Last > e.Snapshot && e.First > e.Snapshot+1: // for example, a snapshot up to 9 and a log from 12
		gap.To = e.First - 1
	case max(e.Last, e.Snapshot) < e.SnapshotIndex: // a snapshot up to 20 was lost, and what remains ends at 15
		gap.From = max(e.Last, e.Snapshot) + 1
		gap.To = e.SnapshotIndex
	default:
		return nil
	}
	return &gap
}
