package catalog

import (
	"maps"
	"slices"
)

// History returns the versions that an operator can export, oldest first, each as the last file of its chain. They
// are the head, which is the current version, and its ancestors whose files all still exist.
//
// Not every older version is an ancestor. If epoch 8 has started from upload 5 of epoch 7, then upload 6 of epoch 7
// arrived after its owner had lost the lease, and no client has seen it.
func (c Catalog) History() []File {
	origins := c.origins()
	var history []File
	newestAncestor := c.Head() // of the versions that are still to be visited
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

// origins returns the version from which each epoch has started, if its owner has recorded that in a marker.
func (c Catalog) origins() map[uint64]Version {
	origins := map[uint64]Version{}
	for _, m := range c.Markers {
		if m.Version.Epoch < m.Epoch {
			origins[m.Epoch] = m.Version
		}
	}
	return origins
}

// isOldestOfEpoch reports whether f is the oldest version of its epoch that can be restored. Every chain begins
// with a snapshot, so that is the epoch's oldest snapshot.
func (c Catalog) isOldestOfEpoch(f File) bool {
	isOlder := func(g File) bool { return g.IsSnapshot() && g.Epoch == f.Epoch && g.Max < f.Max }
	return f.IsSnapshot() && !slices.ContainsFunc(c.Files, isOlder)
}

// restorable returns the last file of each complete chain, oldest first.
func (c Catalog) restorable() []File {
	lastFiles := c.widest()                // for each version, the file that covers the most uploads up to it
	complete := map[Version]bool{{}: true} // the empty database needs no file
	var files []File
	for _, v := range slices.SortedFunc(maps.Keys(lastFiles), Version.Compare) {
		if f := lastFiles[v]; complete[f.base()] {
			complete[v] = true
			files = append(files, f)
		}
	}
	return files
}
