package catalog_test

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/catalog"
)

const (
	databaseBytes = 10 << 20
	twoDays       = 48 * time.Hour
)

// writer simulates the successive owners of a tenant. It assumes the worst case: no two uploads have the same page, and
// none compresses.
type writer struct {
	catalog.Catalog
	archive       catalog.Archive
	limits        catalog.Limits
	now           time.Time
	epoch         uint64
	chain         []catalog.File
	uploads       []catalog.Upload // all that were ever made
	times         map[catalog.Version]time.Time
	collectedAt   time.Time
	uploadedBytes int64
	dropped       bool
	// folding, if set, gets the results for a folded archive too.
	folding func(plain, folded any)
}

func newWriter(retention time.Duration) *writer {
	return &writer{
		limits: catalog.Limits{Retention: retention, Bytes: 1 << 30},
		now:    time.Unix(1e9, 0), times: map[catalog.Version]time.Time{},
	}
}

func (w *writer) garbage() catalog.Catalog {
	return w.Garbage(catalog.Needs{Versions: w.archive.Kept(), Spare: w.limits.Retention > 0})
}

// keeps reports whether versions can be restored without a log.
func (w *writer) keeps(versions ...catalog.Version) bool {
	for _, f := range w.History() {
		versions = slices.DeleteFunc(slices.Clone(versions), func(v catalog.Version) bool { return v == f.Version })
	}
	return len(versions) == 0
}

// move gives the tenant to a new owner, which marks the head.
func (w *writer) move(t *testing.T) {
	var err error
	w.chain, err = w.Chain(w.Head())
	require.NoError(t, err)
	w.epoch++
	w.Markers = append(w.Markers, catalog.Marker{Epoch: epoch(w.epoch), Version: w.Head()})
}

// next returns the file for a commit of that size. A new database has its full size.
func (w *writer) next(size int64) catalog.File {
	if len(w.chain) == 0 {
		return merge(catalog.File{Version: first(w.epoch).Version, Size: databaseBytes})
	}
	f := after(w.chain[len(w.chain)-1], w.epoch)
	f.Size = size
	return merge(append(catalog.Absorbed(w.chain, f), f)...)
}

func (w *writer) store(f catalog.File) {
	if _, isMerged := w.times[f.Version]; !isMerged {
		u := catalog.Upload{File: f, Previous: w.Head(), Time: w.now}
		w.times[f.Version], w.uploads = w.now, append(w.uploads, u)
	}
	w.Files = append(w.Files, f)
	w.chain = catalog.Insert(w.chain, f)
	w.uploadedBytes += f.Size
}

func (w *writer) compaction() []catalog.File {
	if len(w.chain) == 0 {
		return nil
	}
	age := w.now.Sub(w.times[w.chain[0].Version])
	return catalog.Compaction(w.chain, catalog.Owner{Epoch: epoch(w.epoch), DatabaseBytes: databaseBytes, SnapshotAge: age})
}

func (w *writer) write() { w.writeBytes(8 << 10) }

// writeBytes uploads a commit, and then merges and deletes garbage when a real owner would.
func (w *writer) writeBytes(size int64) {
	f := w.next(size)
	w.store(f)
	inputs := w.compaction()
	if inputs != nil {
		w.store(merge(inputs...))
	}
	if inputs == nil && f.Base.Epoch == f.Version.Epoch {
		return
	}
	files := w.garbage().Files
	isDue := len(files) >= 128 || catalog.Bytes(files) > 2*catalog.Bytes(w.chain)+1<<20
	if isDue || w.limits.Retention == 0 || w.now.Sub(w.collectedAt) > 24*time.Hour {
		w.collect()
	} else if len(w.Markers) > 16 {
		w.Catalog = w.Without(w.Garbage(catalog.Needs{AllFiles: true}))
	}
}

// run begins an epoch, which writes at an interval.
func (w *writer) run(t *testing.T, writes int, interval time.Duration) {
	w.move(t)
	for range writes {
		w.now = w.now.Add(interval)
		w.write()
	}
}

func (w *writer) collect() {
	w.archiveAll()
	w.Catalog = w.Without(w.garbage())
	w.Markers = append(w.Markers, w.Shortcuts()...)
	w.collectedAt = w.now
}

func (w *writer) withTimes(uploads []catalog.Upload) []catalog.Upload {
	for i, u := range uploads {
		uploads[i].Time = w.times[u.Version]
	}
	return uploads
}

func (w *writer) archiveAll() {
	for uploads := w.withTimes(w.Unarchived(w.archive)); len(uploads) > 1 && w.limits.Retention > 0; {
		n := w.limits.Batch(uploads)
		added := w.archive.Extension(w.Catalog, uploads[:n], w.limits)
		if w.folding != nil {
			w.folding(added, w.archive.Folded().Extension(w.Catalog, uploads[:n], w.limits))
		}
		for _, e := range added {
			for _, u := range uploads[1:n] {
				if e.Leads(u.Previous) {
					e.Size += u.Size
				}
			}
			w.archive = append(w.archive, e)
			if e.Kind == catalog.Log {
				summary := catalog.Entry{Kind: catalog.Summary, From: e.From, Version: e.Version, Size: min(e.Size, databaseBytes)}
				w.archive = append(w.archive, summary)
			}
		}
		w.archive = w.archive.With()
		w.trim()
		uploads = uploads[n-1:]
	}
	w.trim()
}

func (w *writer) trim() {
	var dropped bool
	before := w.archive
	w.archive, dropped = before.Trim(w.Catalog, w.now, w.limits)
	if w.folding != nil {
		folded := before.Folded()
		kept, droppedFolded := folded.Trim(w.Catalog, w.now, w.limits)
		deleted := folded.Without(kept)
		left := slices.DeleteFunc(before.Without(deleted), func(e catalog.Entry) bool {
			return slices.ContainsFunc(deleted, func(run catalog.Entry) bool { return run.Covers(e) })
		})
		w.folding([]any{w.archive.With(), dropped, w.archive.Kept()}, []any{left.With(), droppedFolded, kept.Kept()})
	}
	w.dropped = w.dropped || dropped
}

// precision is how well the times of a retention can be restored.
type precision struct {
	exact float64 // their share
	// worst is the largest error, as a part of its time's age plus a minute.
	worst float64
}

// measure samples the times that a store should have, and checks what its timeline says of each.
func (w *writer) measure(t *testing.T) (p precision) {
	timeline := catalog.NewTimeline(w.Head(), w.withTimes(w.Uploads()), w.archive)
	periods := timeline.Periods(w.Catalog)
	all := catalog.Catalog{Files: slices.Clone(w.Files)}
	var logged []catalog.Upload
	for _, e := range w.archive {
		if e.Kind == catalog.Log {
			uploads := w.uploads[w.index(w.times[e.From])+1 : w.index(e.Ended)+1]
			logged = append(logged, uploads...)
			all.Files = append(all.Files, catalog.File{Base: e.From, Version: e.Version})
			_, err := all.Chain(e.From)
			require.NoError(t, err, "a log has no base")
		}
	}
	timeline.Add(logged)

	const samples = 200
	span := min(w.limits.Retention, w.now.Sub(w.uploads[0].Time))
	for i := range samples {
		age := time.Duration(float64(span) * float64(i*i) / samples / samples)
		at := w.now.Add(-age)
		candidates, ambiguous := timeline.At(at)
		require.NotEmpty(t, candidates, "%v ago", age)
		require.False(t, ambiguous)
		got, want := candidates[0], w.uploads[w.index(at)]
		isExact := timeline.PeriodOf(got.Version).Includes(at)
		isListed := slices.ContainsFunc(periods, func(p catalog.Period) bool { return p.Includes(at) })
		require.Equal(t, isExact, isListed, "%v ago", age)
		if isExact {
			require.Equal(t, want.Version, got.Version, "%v ago", age)
			p.exact += float64(2*i+1) / samples / samples
		} else if got.Version != want.Version {
			firstLacked := w.uploads[w.index(got.Time)+1]
			p.worst = max(p.worst, at.Sub(firstLacked.Time).Seconds()/(age+time.Minute).Seconds())
		}
	}
	return p
}

// index returns that of the upload that was current at a time.
func (w *writer) index(at time.Time) int {
	i, _ := slices.BinarySearchFunc(w.uploads, at.Add(1), func(u catalog.Upload, at time.Time) int { return u.Time.Compare(at) })
	return i - 1
}
