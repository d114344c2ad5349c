package catalog

import (
	"maps"
	"math/bits"
	"slices"
	"time"
)

// History is thinned while a tenant has more than maxFiles files, or more than maxCopies times the bytes
// of its database. The largest snapshot counts too, so that deleting the data does not delete its history.
const (
	maxFiles  = 256
	maxCopies = 4
)

// A density says how much history is retained: at a density of 4, the versions of an hour ago are at most a
// quarter of an hour apart. That is about 70 versions for two days, and 6 more for each doubling.
const (
	everyVersion = 4096
	minDensity   = 4
)

// History returns the last file of each version that led to the head and can be restored, oldest first.
// It omits late uploads, which no client has seen.
func (c Catalog) History() []File {
	origins := map[uint64]Version{} // what each epoch has restored
	for _, m := range c.Markers {
		if m.Version.Epoch < m.Epoch {
			origins[m.Epoch] = m.Version
		}
	}

	// Walk back from the head. Before the beginning of an epoch comes the version that it has restored.
	// Any version between those two is a former owner's late upload.
	var history []File
	limit := c.Head()
	for _, f := range slices.Backward(c.restorable()) {
		if f.Version().Compare(limit) > 0 {
			continue
		}
		history = append(history, f)
		origin, known := origins[f.Epoch]
		if known && c.isOldestOfEpoch(f) {
			limit = origin
		}
	}
	slices.Reverse(history)
	return history
}

func (c Catalog) isOldestOfEpoch(f File) bool {
	isOlder := func(g File) bool { return g.IsSnapshot() && g.Epoch == f.Epoch && g.Max < f.Max }
	return f.IsSnapshot() && !slices.ContainsFunc(c.Files, isOlder)
}

// restorable returns the last file of each complete chain, oldest first.
func (c Catalog) restorable() []File {
	widest := c.widest()
	complete := map[Version]bool{{}: true} // the empty database needs no file
	var files []File
	for _, v := range slices.SortedFunc(maps.Keys(widest), Version.Compare) {
		if f := widest[v]; complete[f.base()] {
			complete[v] = true
			files = append(files, f)
		}
	}
	return files
}

// Garbage returns the objects that neither the head nor the retained history needs. It returns none if the
// head cannot be restored. The time affects only the history.
//
// Only the owner of the highest epoch may delete them, and only if it has confirmed its lease after every
// object in c was stored. Each successor then lists what replaces them.
func (c Catalog) Garbage(now time.Time, retention time.Duration) Catalog {
	chain, err := c.Chain(c.Head())
	if err != nil {
		return Catalog{}
	}
	needed := Catalog{Files: c.retainedFiles(chain, now, retention)}

	// Markers are needed for the highest epoch, and for each epoch that still has files.
	epochs := map[uint64]bool{c.Epoch(): true}
	for _, f := range needed.Files {
		epochs[f.Epoch] = true
	}

	for _, m := range c.Markers {
		if epochs[m.Epoch] {
			needed.Markers = append(needed.Markers, m)
		}
	}
	return c.Without(needed)
}

// retainedFiles returns the files of the head, and of the densest history that fits maxFiles and maxCopies.
// If none fits, it uses minDensity.
func (c Catalog) retainedFiles(headChain []File, now time.Time, retention time.Duration) (files []File) {
	history := c.History()
	databaseBytes := totalSize(headChain)
	for _, f := range history {
		databaseBytes = max(databaseBytes, f.Size)
	}
	maxBytes := maxCopies*databaseBytes + negligibleBytes

	for density := everyVersion; density >= minDensity; density /= 4 {
		t := thinning{now: now, retention: retention, density: density}
		files = t.files(history)
		if len(files) <= maxFiles && totalSize(files) <= maxBytes {
			break
		}
	}
	return files
}

// thinning selects the versions to retain.
type thinning struct {
	now       time.Time
	retention time.Duration
	density   int
}

// files returns the chains of the head, and of the retained versions.
func (t thinning) files(history []File) []File {
	var files []File
	isBase := map[Version]bool{} // the versions that a retained file applies to
	replaced := t.now            // when the next version was stored
	for i, f := range slices.Backward(history) {
		stored := f.Time
		if stored.After(replaced) { // a compacted file is stored after later uploads
			stored = replaced
		}
		isHead := i == len(history)-1
		if isHead || isBase[f.Version()] || t.retains(stored, replaced) {
			files = append(files, f)
			isBase[f.base()] = true
		}
		replaced = stored
	}
	return files
}

// retains reports whether to keep a version that was current from stored until replaced.
//
// History is sampled at regular times, with an interval that grows with age. A version is kept if it was
// current at one of those times. Intervals are powers of two, so the times of a longer interval are also
// times of the shorter ones, and no version is deleted that will be needed when it is older.
func (t thinning) retains(stored, replaced time.Time) bool {
	age := t.now.Sub(replaced)
	if age >= t.retention {
		return false
	}
	if t.density == everyVersion {
		return true
	}
	maxInterval := (age + time.Minute) / time.Duration(t.density)
	interval := time.Duration(1) << (bits.Len64(uint64(maxInterval)) - 1) // rounded down to a power of two
	return replaced.Truncate(interval).After(stored)
}
