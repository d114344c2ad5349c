// Package catalog decides what to do with the stored objects of one tenant: which to restore, which to
// compact, and which to delete. It has no locks, clocks or I/O. docs/spec/database.pml models its rules.
//
// Each owner of the tenant uploads its commits as numbered files under its own epoch. Its first upload is a
// "snapshot", with all pages of the database, and later ones have only the changed pages. A "version" is the
// database after some upload, and the "head" is the current version. A "chain" is the files that restore a version,
// such as a snapshot of uploads 1-40, followed by 41-50 and 51-51.
//
// An upload is "late" if it arrives after the next owner has restored the database. No client was told that it
// succeeded, and it must never be restored. A [Marker] ensures that.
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

// File is a stored file, in Litestream's LTX format, with the pages that the uploads from Min to Max have changed.
// Min equals Max, unless compaction has merged several uploads.
//
// Invariant: the ranges of two files of an epoch are disjoint, or one includes the other.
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
// An owner marks the version that it has restored. Suppose that epoch 8 restores upload 5 of epoch 7 and only
// reads, and upload 6 then arrives late. The marker tells epoch 9 that the head is still upload 5.
//
// An owner also marks its own first and last upload, so that its successors notice if those files are missing.
type Marker struct {
	Epoch   uint64
	Version Version
	// Cluster is the ID of the cluster that has granted Epoch.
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
// cluster's databases.
//
// Two clusters that use one store by mistake could each give a tenant an owner. Requiring merely a higher epoch
// would not stop the second cluster, because each of its failed starts raises its epoch by one. A jump of this size
// takes an operator, who restores the cluster from a backup. That sets the epochs to the current time in
// microseconds, so even two such restores that are 10 s apart have this gap.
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
	// Walk backward until a snapshot, whose base is the empty database.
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

// widest returns, for each version, the file that ends at it and covers the most uploads: 41-50 instead of 50-50.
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
