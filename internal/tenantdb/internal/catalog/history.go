package catalog

import (
	"maps"
	"math/bits"
	"slices"
	"time"
)

// This file decides which older versions of a database are kept, so that an operator can export one. Those versions
// are the "history", and all other objects are "garbage".
//
// A version is kept for the retention time after it was replaced. If that takes too much space, the history is
// "thinned": recent versions stay close together, and older ones are kept at growing intervals.

// History is thinned while a tenant has more than maxFiles files, or more than maxCopies times the bytes
// of its database.
const (
	maxFiles  = 256
	maxCopies = 4
)

// A "density" says how much history is retained: the interval between retained versions is their age divided by
// the density. At a density of 4, the versions of an hour ago are up to 15 minutes apart, and those of a day ago
// up to 6 hours.
const (
	everyVersion = 4096 // the highest density, which stands for no thinning at all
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

	// Walk back from the head, and skip the versions above limit. For example, if epoch 8 has restored upload 5 of
	// epoch 7, that becomes the limit after the oldest file of epoch 8. Upload 6 of epoch 7 was late, and is
	// skipped.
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

// isOldestOfEpoch reports whether f is the oldest version of its epoch that can be restored. Every chain begins
// with a snapshot, so that is the epoch's oldest snapshot.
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

// Garbage returns the objects that neither the head nor the retained history needs. It returns none if the head
// cannot be restored. A wrong value of now can cost history, but never the head.
//
// Only the owner of the highest epoch may delete the garbage, and only if it has confirmed its lease after every
// object in c was stored. Each later owner is then sure to find the objects that replace the garbage.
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
	// Allow for the largest size that the database has had. If somebody deletes all its data by mistake, the limit
	// must not shrink with it, and discard the versions from before the mistake.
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

// files returns the files that restore the head and the retained versions. It goes from the newest to the oldest,
// because keeping a file means keeping the earlier one to which its changes apply.
func (t thinning) files(history []File) []File {
	var files []File
	isBase := map[Version]bool{} // the versions that a retained file applies to
	replacedAt := t.now          // when the next version was stored
	for i, f := range slices.Backward(history) {
		storedAt := f.Time
		if storedAt.After(replacedAt) { // a compacted file is stored after later uploads
			storedAt = replacedAt
		}
		isHead := i == len(history)-1
		if isHead || isBase[f.Version()] || t.retains(storedAt, replacedAt) {
			files = append(files, f)
			isBase[f.base()] = true
		}
		replacedAt = storedAt
	}
	return files
}

// retains reports whether to keep a version that was current from storedAt until replacedAt.
//
// Think of sampling the database at every multiple of some interval. A version is kept if it was current at one of
// those times. With an interval of 8, a version that was current from 14 to 17 is kept, for the sample at 16. One
// that was current from 17 to 23 is not.
//
// The interval grows as the version ages, but is always a power of two. Every multiple of 16 is also one of 8, so a
// version that will be needed for the longer interval is not deleted under the shorter one.
func (t thinning) retains(storedAt, replacedAt time.Time) bool {
	age := t.now.Sub(replacedAt)
	if age >= t.retention {
		return false
	}
	if t.density == everyVersion {
		return true
	}
	maxInterval := (age + time.Minute) / time.Duration(t.density)         // the minute keeps it above 0 for new versions
	interval := time.Duration(1) << (bits.Len64(uint64(maxInterval)) - 1) // rounded down to a power of two
	lastSample := replacedAt.Truncate(interval)
	return lastSample.After(storedAt)
}
