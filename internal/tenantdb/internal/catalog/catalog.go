// Package catalog decides what to do with the stored objects of one tenant: which to restore, which to
// compact, and which to delete. It has no locks, clocks or I/O. docs/spec/database.pml models its rules.
package catalog

import (
	"cmp"
	"fmt"
	"slices"
	"time"
)

// Version is the state of a database after an upload. Each epoch numbers its uploads from 1, with what
// Litestream calls a transaction ID. The zero value is the empty database.
type Version struct{ Epoch, TXID uint64 }

// Compare orders versions from old to new.
func (v Version) Compare(w Version) int {
	return cmp.Or(cmp.Compare(v.Epoch, w.Epoch), cmp.Compare(v.TXID, w.TXID))
}

func (v Version) String() string { return fmt.Sprintf("upload %d of epoch %d", v.TXID, v.Epoch) }

// File is an LTX file with the pages that the uploads from Min to Max have changed.
//
// Invariant: two files of an epoch are disjoint, or one includes the other.
type File struct {
	Epoch, Min, Max uint64
	Size            int64
	// Time is when the file was stored. Only the retention of history depends on it.
	Time time.Time
}

// Version returns the version that the file results in.
func (f File) Version() Version { return Version{f.Epoch, f.Max} }

// IsSnapshot reports whether the file has all pages of the database.
func (f File) IsSnapshot() bool { return f.Min == 1 }

// base returns the version that the file applies to.
func (f File) base() Version {
	if f.IsSnapshot() {
		return Version{}
	}
	return Version{f.Epoch, f.Min - 1}
}

// Marker records that the owner of Epoch has had a version of the database.
//
// An owner marks the version that it has restored, so that its successors ignore a former owner's late
// uploads. It also marks its first and its last upload, so that they notice if those are missing.
type Marker struct {
	Epoch   uint64
	Version Version
	// Cluster has granted Epoch.
	Cluster string
}

// Catalog lists objects of a tenant, in any order.
type Catalog struct {
	Files   []File
	Markers []Marker
}

// Epoch returns the highest epoch that has stored an object, or 0.
func (c Catalog) Epoch() (epoch uint64) {
	for _, f := range c.Files {
		epoch = max(epoch, f.Epoch)
	}
	for _, m := range c.Markers {
		epoch = max(epoch, m.Epoch)
	}
	return epoch
}

// Head returns the current version: the newest that the highest epoch has stored or marked. It does so
// even if files of that version are missing, because an older one must not take its place.
func (c Catalog) Head() (head Version) {
	epoch := c.Epoch()
	for _, f := range c.Files {
		if f.Epoch == epoch && f.Version().Compare(head) > 0 {
			head = f.Version()
		}
	}
	for _, m := range c.Markers {
		if m.Epoch == epoch && m.Version.Compare(head) > 0 {
			head = m.Version
		}
	}
	return head
}

// ClusterGap is how far a cluster's epochs must be above those of another cluster, before it may continue that
// cluster's databases. Such a jump shows that an operator has decided so, as in a restore. Merely higher
// epochs would not, because every failed start uses one.
//
// A restore sets the epochs to the current time in microseconds, so two restores that are 10 s apart have this gap.
const ClusterGap = 10_000_000

// Admits reports whether the owner of an epoch may continue the database.
func (c Catalog) Admits(cluster string, epoch uint64) bool {
	stored := c.Epoch()
	return epoch > stored && (!c.IsForeign(cluster) || epoch-stored > ClusterGap)
}

// IsForeign reports whether another cluster has granted the highest epoch.
func (c Catalog) IsForeign(cluster string) bool {
	stored := c.Epoch()
	return slices.ContainsFunc(c.Markers, func(m Marker) bool { return m.Epoch == stored && m.Cluster != cluster })
}

// Chain returns the fewest files that restore a version: a snapshot, and then the changes in order. If
// there are no such files, the error names an upload that is missing.
func (c Catalog) Chain(v Version) ([]File, error) {
	widest := c.widest()
	var chain []File
	for v != (Version{}) {
		f, found := widest[v]
		if !found {
			return nil, fmt.Errorf("%v is missing", v)
		}
		chain = append(chain, f)
		v = f.base()
	}
	slices.Reverse(chain)
	return chain, nil
}

// widest returns, for each version, the file that includes the most uploads before it.
func (c Catalog) widest() map[Version]File {
	widest := make(map[Version]File, len(c.Files))
	for _, f := range c.Files {
		if other, found := widest[f.Version()]; !found || f.Min < other.Min {
			widest[f.Version()] = f
		}
	}
	return widest
}

// Without returns the objects of c that are not in other.
func (c Catalog) Without(other Catalog) Catalog {
	return Catalog{Files: without(c.Files, other.Files), Markers: without(c.Markers, other.Markers)}
}

func without[T comparable](all, removed []T) []T {
	isRemoved := make(map[T]bool, len(removed))
	for _, element := range removed {
		isRemoved[element] = true
	}
	return slices.DeleteFunc(slices.Clone(all), func(element T) bool { return isRemoved[element] })
}

func totalSize(files []File) (bytes int64) {
	for _, f := range files {
		bytes += f.Size
	}
	return bytes
}
