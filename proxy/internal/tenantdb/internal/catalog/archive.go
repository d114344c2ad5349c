package catalog

import (
	"cmp"
	"slices"
	"time"
)

// Earlier versions are restored from a tenant's "archive", which no start reads. It follows three rules:
//
//  1. Before an owner deletes files, it copies their uploads to a "log". A log has every upload of its period.
//     The manual and the messages call it a "history file".
//  2. A "base" names a version whose chain stays in the tenant's directory. A base and the logs after it form a
//     "segment", which needs no other segment, and expires whole.
//  3. Each log has a "summary": one file with the same changes. A restore passes over a log by means of its summary, and
//     over a lost summary by means of its log. So the loss of either object costs at most the log's period.
//
// This file says what to add to an archive, and trim.go what to delete from it.

const (
	// A segment ends after that part of the retention, by which it delays the deletion of its oldest upload, or of
	// [Limits].Bytes. The latter decides how precise the history is once its logs are gone.
	segmentsPerRetention = 8
	segmentsPerBytes     = 16
	// MaxLogBytes limits the uploads of one log, and so what an owner needs on its disk to write it.
	MaxLogBytes = 16 << 20
	// MaxLogUploads is how many files one merge can open.
	MaxLogUploads = maxUploads
)

// Kind is that of an [Entry]. The entries of one version are in this order.
type Kind uint8

const (
	// Summary is a [File] that leads to the last version of a log.
	Summary Kind = iota
	// Log has the uploads after From, up to Version.
	Log
	// Base begins a segment at Version.
	Base
	// Origin names the last version of an epoch, from which the next start, command or import has written.
	Origin
)

// Entry is an object of an archive. Its times are those of uploads, and never those of objects.
type Entry struct {
	Kind          Kind
	From, Version Version
	// Began and Ended are the times of a log's From and Version. For a base or an origin, they are those of Version
	// and of the next version that is known.
	Began, Ended time.Time
	// Gap says that uploads are missing before that next version.
	Gap bool
	// Run is how long the epoch of an origin has run.
	Run  time.Duration
	Size int64
	// First is set if a log stands for several objects, and is the version of the first; see [Archive.Folded].
	First Version
}

// Covers reports whether deleting e includes the object of f.
func (e Entry) Covers(f Entry) bool {
	isInRun := e.First.Compare(f.Version) <= 0 && f.Version.Compare(e.Version) <= 0
	return !e.First.IsZero() && isInRun && (f.Kind == Log || f.Kind == Summary)
}

// File returns a summary as a file.
func (e Entry) File() File { return File{Base: e.From, Version: e.Version, Size: e.Size} }

// Leads reports whether e is a log that has the upload after v.
func (e Entry) Leads(v Version) bool {
	return e.Kind == Log && e.From.Compare(v) <= 0 && v.Compare(e.Version) < 0
}

// Archive lists the entries of a tenant. Its methods need the order of [Archive.With].
type Archive []Entry

// With returns a and further entries, in order.
func (a Archive) With(entries ...Entry) Archive {
	return slices.SortedFunc(slices.Values(slices.Concat(a, entries)), func(e, f Entry) int {
		return cmp.Or(e.Version.Compare(f.Version), cmp.Compare(e.Kind, f.Kind), e.From.Compare(f.From))
	})
}

// Without returns the entries of a that are not in other.
func (a Archive) Without(other Archive) Archive { return without(a, other) }

// Folded returns a with one entry for each run of consecutive logs, and their summaries. A run is kept or deleted whole,
// so an owner needs no more, and its memory and time do not grow with the history. A restore needs every entry.
func (a Archive) Folded() (folded Archive) {
	// start returns where the summaries of the entry at i begin.
	start := func(i int) int {
		for i > 0 && folded[i-1].Kind == Summary && folded[i-1].Version == folded[i].Version {
			i--
		}
		return i
	}
	for _, e := range a {
		folded = append(folded, e)
		last := start(len(folded)-1) - 1
		if e.Kind != Log || last < 0 || folded[last].Kind != Log || folded[last].Version != e.From {
			continue
		}
		run, first := folded[last], start(last)
		e.First, e.From, e.Began, e.Size = cmp.Or(run.First, run.Version), run.From, run.Began, folded[first:].Bytes()
		folded = append(folded[:first], e)
	}
	return folded
}

// Bytes returns the size of all entries.
func (a Archive) Bytes() (bytes int64) {
	for _, e := range a {
		bytes += e.Size
	}
	return bytes
}

// End returns the version from which the archive continues, or zero.
func (a Archive) End() Version {
	for _, e := range slices.Backward(a) {
		if e.Kind != Origin {
			return e.Version
		}
	}
	return Version{}
}

// Kept returns the versions whose chains must stay in the tenant's directory.
func (a Archive) Kept() (kept []Version) {
	reached := map[Version]bool{}
	for _, e := range a {
		switch {
		case e.Kind == Base, e.Kind == Origin:
			kept = append(kept, e.Version)
		case e.Kind == Log && !reached[e.From]: // its base is lost
			kept = append(kept, e.From)
		}
		reached[e.Version] = true
	}
	return kept
}

// segment is a base, unless that is lost, and the logs and summaries after it.
type segment Archive

// split separates the segments from the origins.
func (a Archive) split() (segments []segment, origins Archive) {
	for _, e := range a {
		switch last := len(segments) - 1; {
		case e.Kind == Origin:
			origins = append(origins, e)
		case e.Kind == Base || last < 0:
			segments = append(segments, segment{e})
		default:
			segments[last] = append(segments[last], e)
		}
	}
	return segments, origins
}

// restores reports whether v is the end of s, and s leads there from a base that c has.
func (s segment) restores(v Version, c Catalog) bool {
	if _, err := c.Chain(s[0].Version); err != nil || s[0].Kind != Base {
		return false
	}
	end := s[0].Version
	for _, e := range s[1:] {
		if e.From == end {
			end = e.Version
		}
	}
	return end == v
}

// Upload is a version of a tenant's history, with the smallest file that leads to it.
type Upload struct {
	File
	// Previous is the version that this one has replaced, or zero if that is unknown.
	Previous Version
	// Merged says that a larger file leads to this version too, so its chain is short.
	Merged bool
	// Time is when it was captured. Only the file's content says so, which a catalog does not have.
	Time time.Time
}

// Uploads returns the versions of [Catalog.History], without their times.
func (c Catalog) Uploads() []Upload {
	narrowest := map[Version]File{}
	for _, f := range c.Files {
		if g, found := narrowest[f.Version]; !found || f.Base.Compare(g.Base) > 0 {
			narrowest[f.Version] = f
		}
	}
	var uploads []Upload
	var previous Version
	for _, widest := range c.History() {
		u := Upload{File: narrowest[widest.Version]}
		u.Merged = u.File != widest || u.IsSnapshot()
		if c.follows(u.File, previous) {
			u.Previous = previous
		}
		uploads = append(uploads, u)
		previous = u.Version
	}
	return uploads
}

// follows reports whether f is known to end with the very next upload after v, which is one of its ancestors.
func (c Catalog) follows(f File, v Version) bool {
	isNext := f.Version.TXID == v.TXID+1 && f.Base.Compare(v) <= 0
	if f.Version.Epoch == v.Epoch || f.Base == v {
		return isNext
	}
	isImport := f.Version.TXID == 1
	return (isNext || isImport) && slices.Contains(c.Markers, Marker{Epoch: f.Version.Epoch, Version: v})
}

// Unarchived returns the uploads that a must get before c loses any file, after the one from which they continue. The
// last is a version of the head's chain, and so are all that are left for later.
func (c Catalog) Unarchived(a Archive) []Upload {
	chain, err := c.Chain(c.Head())
	if err != nil {
		return nil
	}
	ancestors, _ := c.ancestors(c.Head())
	replaced := Catalog{Files: ancestors.filter(without(c.Files, chain))}.Head()
	i := slices.IndexFunc(chain, func(f File) bool { return f.Version.Compare(replaced) >= 0 })
	if i < 0 {
		return nil
	}
	first, last := a.End(), chain[i].Version
	return slices.DeleteFunc(c.Uploads(), func(u Upload) bool {
		return u.Version.Compare(first) < 0 || u.Version.Compare(last) > 0
	})
}

// Extends returns whether a log would lead c closer to a version that it cannot restore.
func (c Catalog) Extends(v Version) func(log Entry) bool {
	steps := c.steps()
	restorable := steps.restorable()
	return func(log Entry) bool {
		isNeeded := log.From.Compare(v) < 0 && (!steps[log.Version].restorable || log.Leads(v))
		return isNeeded && slices.ContainsFunc(restorable, func(f File) bool { return log.Leads(f.Version) })
	}
}

// Limits say how much history to keep.
type Limits struct {
	// Retention is how long a version is kept after it was replaced.
	Retention time.Duration
	// Bytes limits the logs and their summaries.
	Bytes int64
	// NoLogs says that none can be added. Those that exist stay.
	NoLogs bool
	// KeepsLongestRuns is for the fixed key, each of whose epochs is a run of a server; see retainedRuns. A tenant has an
	// epoch for each visit, so the rule would only multiply its objects.
	KeepsLongestRuns bool
}

func (l Limits) logBytes() int64 { return min(MaxLogBytes, l.Bytes/segmentsPerBytes*2) }

// MayLog reports whether u can be in a log, unless its time says otherwise. A base is cheaper than a copy of a large file.
func (l Limits) MayLog(u Upload) bool {
	return !l.NoLogs && !u.Previous.IsZero() && u.Size <= l.logBytes()
}

// Batch returns how many of the first uploads [Archive.Extension] takes at once. That is at least two, if there are two.
func (l Limits) Batch(uploads []Upload) int {
	var bytes int64
	for i := 1; i < len(uploads); i++ {
		if l.MayLog(uploads[i]) {
			bytes += uploads[i].Size
		}
		if bytes > l.logBytes() || i > MaxLogUploads {
			return i
		}
	}
	return len(uploads)
}

// Extension returns the entries that continue a with a batch of c's [Catalog.Unarchived] uploads, whose times are set. It
// leaves out the summaries, and the logs have no size yet.
func (a Archive) Extension(c Catalog, uploads []Upload, l Limits) (added Archive) {
	segments, origins := a.split()
	var open struct { // the segment that can take the next upload
		exists bool
		began  time.Time
		bytes  int64
	}
	if last := len(segments) - 1; last >= 0 && segments[last].restores(uploads[0].Version, c) {
		open.exists, open.began, open.bytes = true, segments[last][0].Began, Archive(segments[last]).Bytes()
	}

	log := -1 // the index in added of that segment's log
	for i, next := range uploads[1:] {
		u := uploads[i]
		kept := Entry{Kind: Base, Version: u.Version, Began: u.Time, Ended: next.Time, Gap: next.Previous != u.Version}
		isNewOrigin := len(origins) == 0 || u.Version.Compare(origins[len(origins)-1].Version) > 0
		if next.Version.Epoch != u.Version.Epoch && isNewOrigin {
			origin := kept
			origin.Kind, origin.Run = Origin, origins.runUntil(u, l)
			origins, added = append(origins, origin), append(added, origin)
		}

		period, maxBytes := l.Retention/segmentsPerRetention, l.Bytes/segmentsPerBytes
		if !u.Merged { // wait for a base with a short chain
			maxBytes *= 2
		}
		// The times of a log never decrease, so its name shows which it has.
		isLogged := l.MayLog(next) && !kept.Gap && !next.Time.Before(u.Time) && next.Time.Sub(u.Time) <= period
		if !isLogged || !open.exists || next.Time.Sub(open.began) > period || open.bytes > maxBytes {
			added = append(added, kept)
			open.began, open.bytes, log = u.Time, 0, -1
		}
		open.exists = isLogged
		if !isLogged {
			continue
		}
		if log < 0 {
			log, added = len(added), append(added, Entry{Kind: Log, From: u.Version, Began: u.Time})
		}
		added[log].Version, added[log].Ended = next.Version, next.Time
		open.bytes += next.Size
	}
	return added.Without(a)
}

// runUntil returns how long the epoch has run whose last upload is u. a has the origins before it.
func (a Archive) runUntil(u Upload, l Limits) time.Duration {
	if len(a) == 0 { // it began at an unknown time
		return l.Retention.Truncate(time.Millisecond)
	}
	previous := a[len(a)-1]
	// Epochs in between have stored nothing, or are no longer known, so it gets only its share of their time.
	epochs := max(1, int64(u.Version.Epoch.Lease)-int64(previous.Version.Epoch.Lease))
	share := u.Time.Sub(previous.Began) / time.Duration(epochs)
	return max(0, share, u.Time.Sub(previous.Ended)).Truncate(time.Millisecond)
}
