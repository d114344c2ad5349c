package catalog

import (
	"maps"
	"slices"
)

// History returns the versions of the database that an operator can export, oldest first: the current version and its
// ancestors, as far as their files still exist. Each version is represented by the file that ends with it.
//
// Not every older version is an ancestor. Each owner numbers its uploads from 1, under its own epoch:
//
//	epoch 7   1 - 2 - 3 - 4
//	                  |
//	epoch 8           1 - 2   (the current version)
//
// Here, epoch 8 has started from upload 3 of epoch 7. So upload 4 arrived after its owner had lost the lease, no client
// has seen it, and History leaves it out.
func (c Catalog) History() []File {
	origins := c.origins()
	var history []File
	// Walk from the newest version to the oldest. At the beginning of an epoch, continue with the version from which
	// that epoch has started, and skip any that are newer.
	newestAncestor := c.Head()
	for _, f := range slices.Backward(c.restorable()) {
		if f.Version().Compare(newestAncestor) > 0 {
			continue
		}
		history = append(history, f)
		origin, known := origins[f.Epoch]
		if known && c.isOldestOfEpoch(f) {
			newestAncestor = origin
		}
	}
	slices.Reverse(history)
	return history
}

// origins returns the version from which each epoch has started, by epoch. An owner records that version in a [Marker].
// It also writes markers for its own uploads, which are skipped here.
func (c Catalog) origins() map[uint64]Version {
	origins := map[uint64]Version{}
	for _, m := range c.Markers {
		if m.Version.Epoch < m.Epoch {
			origins[m.Epoch] = m.Version
		}
	}
	return origins
}

// isOldestOfEpoch reports whether f is the oldest version of its epoch that can be restored. A restore begins with a
// snapshot, a file with all pages of the database, so that version is the epoch's oldest snapshot.
func (c Catalog) isOldestOfEpoch(f File) bool {
	isOlder := func(g File) bool { return g.IsSnapshot() && g.Epoch == f.Epoch && g.Max < f.Max }
	return f.IsSnapshot() && !slices.ContainsFunc(c.Files, isOlder)
}

// restorable returns a file for each version that can be restored, oldest first.
//
// A file has the changes since another version, its base. So the file of uploads 41-50 makes version 50 restorable if
// version 40 is. The base of a snapshot is the empty database.
func (c Catalog) restorable() []File {
	lastFiles := c.widest() // for each version, the file that ends with it and covers the most uploads
	emptyDatabase := Version{}
	isRestorable := map[Version]bool{emptyDatabase: true}
	var files []File
	for _, v := range slices.SortedFunc(maps.Keys(lastFiles), Version.Compare) {
		if f := lastFiles[v]; isRestorable[f.base()] {
			isRestorable[v] = true
			files = append(files, f)
		}
	}
	return files
}
