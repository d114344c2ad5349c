// Package catalog decides what to do with the stored objects of one tenant: which to restore, which to
// merge, and which to delete. It has no locks, clocks or I/O. docs/spec/database.pml models its rules.
//
// Each owner uploads its commits as files with the changed pages. A "version" is the database after some upload, and
// the "head" is the current version. A "snapshot" is a file with all pages. A "chain" is the files that restore a
// version, such as a snapshot of uploads 1-40, followed by 41-50 and 51-51. They can come from different epochs.
//
// A "stray" is a file that is not known to be an ancestor of the head. Either it has arrived after the next owner had
// restored the database, or it was absent at that time. No owner restores or deletes it.
//
// archive.go defines the terms for earlier versions.
package catalog

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
)

// Epoch identifies an owner. The generation rises when the store passes to a cluster whose epochs may be lower.
type Epoch struct{ Generation, Lease uint64 }

// Compare orders epochs from old to new.
func (e Epoch) Compare(f Epoch) int {
	return cmp.Or(cmp.Compare(e.Generation, f.Generation), cmp.Compare(e.Lease, f.Lease))
}

// After reports whether e is newer than f.
func (e Epoch) After(f Epoch) bool { return e.Compare(f) > 0 }

func (e Epoch) String() string {
	return strconv.FormatUint(e.Generation, 10) + "." + strconv.FormatUint(e.Lease, 10)
}

// ParseEpoch is the inverse of [Epoch.String].
func ParseEpoch(text string) (e Epoch, ok bool) {
	generation, granted, _ := strings.Cut(text, ".")
	e.Generation, _ = strconv.ParseUint(generation, 10, 64)
	e.Lease, _ = strconv.ParseUint(granted, 10, 64)
	return e, e.String() == text
}

// Version is the state of a database after an upload. The zero value is the empty database.
type Version struct {
	Epoch Epoch
	// TXID numbers the uploads. It continues across epochs, and begins at 1 for a new or imported database.
	TXID uint64
}

// Compare orders versions from old to new.
func (v Version) Compare(w Version) int {
	return cmp.Or(v.Epoch.Compare(w.Epoch), cmp.Compare(v.TXID, w.TXID))
}

// IsZero reports whether v is the empty database.
func (v Version) IsZero() bool { return v == Version{} }

func (v Version) String() string { return v.Epoch.String() + "." + strconv.FormatUint(v.TXID, 10) }

// ParseVersion is the inverse of [Version.String].
func ParseVersion(text string) (v Version, ok bool) {
	dot := strings.LastIndexByte(text, '.')
	v.Epoch, _ = ParseEpoch(text[:max(0, dot)])
	v.TXID, _ = strconv.ParseUint(text[dot+1:], 10, 64)
	return v, v.String() == text
}

// MarshalText returns [Version.String].
func (v Version) MarshalText() ([]byte, error) { return []byte(v.String()), nil }

// File is a stored file with the pages that lead from Base to Version. The owner of Version has stored it.
//
// Invariant: the uploads of two files of an epoch are disjoint, or those of one include those of the other.
type File struct {
	Base, Version Version
	Size          int64
}

// IsSnapshot reports whether the file has all pages of the database.
func (f File) IsSnapshot() bool { return f.Base.IsZero() }

// Same reports whether f and g are the same object.
func (f File) Same(g File) bool { return f.Base == g.Base && f.Version == g.Version }

// Marker records that the owner of Epoch has had a version of the database.
//
// An owner marks the version that it has restored, its "origin". Suppose that epoch 8 restores upload 5 of epoch 7 and
// only reads, and upload 6 then arrives late. The marker tells epoch 9 that the head is still upload 5.
//
// An owner also marks its last upload, so that its successors notice if that file is missing.
type Marker struct {
	Epoch   Epoch
	Version Version
	// Erasure says that the objects up to Epoch are being deleted. It outranks the rest of that epoch, and its version
	// is the empty database. So even an owner that does not know of the erasure continues no chain that it will break.
	Erasure bool
}

// Catalog lists objects of a tenant, in any order.
type Catalog struct {
	Files   []File
	Markers []Marker
}

// IsEmpty reports whether c has no object.
func (c Catalog) IsEmpty() bool { return len(c.Files)+len(c.Markers) == 0 }

// newest returns the highest epoch, and the newest version that it has stored or marked.
func (c Catalog) newest() (newest Marker) {
	consider := func(m Marker) {
		isNewerInEpoch := m.Erasure || (!newest.Erasure && m.Version.Compare(newest.Version) > 0)
		if m.Epoch.After(newest.Epoch) || (m.Epoch == newest.Epoch && isNewerInEpoch) {
			newest = m
		}
	}
	for _, f := range c.Files {
		consider(Marker{Epoch: f.Version.Epoch, Version: f.Version})
	}
	for _, m := range c.Markers {
		consider(m)
	}
	return newest
}

// Epoch returns the highest epoch that has stored an object, or zero.
func (c Catalog) Epoch() Epoch { return c.newest().Epoch }

// Head returns the current version: the newest that the highest epoch has stored or marked. It does so
// even if files of that version are missing, because an older one must not take its place.
func (c Catalog) Head() Version { return c.newest().Version }

// MissingError is the version that a chain needs, and that no file leads to.
type MissingError Version

func (v MissingError) Error() string { return fmt.Sprintf("version %v is missing", Version(v)) }

// Chain returns the fewest files that restore a version: a snapshot, and then the changes in order. The error is a
// [MissingError].
func (c Catalog) Chain(v Version) ([]File, error) { return c.steps().chain(v) }

// steps has, for each version, the file with which its chain ends.
type steps map[Version]step

type step struct {
	File
	restorable bool
}

// steps chooses the restorable file that covers the most uploads: 41-50 instead of 50-50.
func (c Catalog) steps() steps {
	oldestAndWidestFirst := func(f, g File) int { return cmp.Or(f.Version.Compare(g.Version), f.Base.Compare(g.Base)) }
	all := make(steps, len(c.Files))
	for _, f := range slices.SortedFunc(slices.Values(c.Files), oldestAndWidestFirst) {
		restorable := f.IsSnapshot() || all[f.Base].restorable
		if wider, found := all[f.Version]; !found || (restorable && !wider.restorable) {
			all[f.Version] = step{f, restorable}
		}
	}
	return all
}

// chain also returns the end of a chain whose beginning is missing.
func (s steps) chain(v Version) (chain []File, err error) {
	for !v.IsZero() {
		last, found := s[v]
		if !found {
			err = MissingError(v)
			break
		}
		chain = append(chain, last.File)
		v = last.Base
	}
	slices.Reverse(chain)
	return chain, err
}

// chains returns the files that restore some versions, each once. It leaves out the versions that cannot be restored.
func (s steps) chains(versions ...Version) (files []File) {
	seen := map[Version]bool{}
	for _, v := range versions {
		for ; s[v].restorable && !seen[v]; v = s[v].Base {
			seen[v] = true
			files = append(files, s[v].File)
		}
	}
	return files
}

// restorable returns the last file of each complete chain, oldest first.
func (s steps) restorable() (files []File) {
	for _, v := range slices.SortedFunc(maps.Keys(s), Version.Compare) {
		if s[v].restorable {
			files = append(files, s[v].File)
		}
	}
	return files
}

// Without returns the objects of c that are not in other.
func (c Catalog) Without(other Catalog) Catalog {
	return Catalog{Files: without(c.Files, other.Files), Markers: without(c.Markers, other.Markers)}
}

// WithoutFile returns the objects of c other than f.
func (c Catalog) WithoutFile(f File) Catalog {
	return Catalog{Files: slices.DeleteFunc(slices.Clone(c.Files), f.Same), Markers: c.Markers}
}

func without[T comparable](all, removed []T) []T {
	isRemoved := make(map[T]bool, len(removed))
	for _, element := range removed {
		isRemoved[element] = true
	}
	return slices.DeleteFunc(slices.Clone(all), func(element T) bool { return isRemoved[element] })
}

// Bytes returns the total size of files.
func Bytes(files []File) (bytes int64) {
	for _, f := range files {
		bytes += f.Size
	}
	return bytes
}
