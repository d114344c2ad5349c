package tenantdb

import (
	"cmp"
	"context"
	"errors"
	"os"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/leasenode/leasenode/proxy/internal/objects"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/catalog"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/local"
)

// This file implements "leasenode database list" for one tenant.

// Period is a span of time.
type Period = catalog.Period

// StoredVersion is a version that [Store.Export] can write.
type StoredVersion struct {
	Version Version `json:"version"`
	// Time is as in [Exported].
	Time  time.Time `json:"time"`
	Stray bool      `json:"stray"`
}

// History says what can be exported of a tenant.
type History struct {
	// Versions has those that need no log, oldest first, followed by the last version of each series of strays.
	Versions []StoredVersion `json:"versions"`
	// Periods has the times for which an export is exact, in order.
	Periods []Period `json:"periods"`
}

// History reads only names and the beginning of files, so an export can still find an object corrupt. If the current
// version lacks a file, it returns the rest with [ErrCorrupt].
func (s *Store) History(ctx context.Context, floors Floors, key string) (h History, err error) {
	ctx = objects.WithRetryLimit(ctx, DefaultTimeout)
	t := s.tenant(key)
	err = withRelisting(func() error {
		c, archive, err := t.listWithArchive(ctx, floors)
		if err != nil {
			return err
		}
		uploads := c.Uploads()
		strays := c.Strays()
		for _, v := range slices.Backward(strays) {
			if chain, err := c.Chain(v); err == nil {
				uploads = append(uploads, catalog.Upload{File: chain[len(chain)-1]})
			}
		}
		uploads, _, err = t.readTimes(ctx, uploads)
		if err != nil {
			return err
		}

		h = History{Versions: []StoredVersion{}, Periods: []Period{}}
		isStray := func(u catalog.Upload) bool { return slices.Contains(strays, u.Version) }
		for _, u := range uploads {
			h.Versions = append(h.Versions, StoredVersion{Version: u.Version, Time: u.Time.UTC(), Stray: isStray(u)})
		}
		for _, p := range catalog.NewTimeline(c.Head(), slices.DeleteFunc(uploads, isStray), archive).Periods(c) {
			h.Periods = append(h.Periods, Period{From: p.From.UTC(), Until: p.Until.UTC()})
		}
		if _, missing := c.Chain(c.Head()); missing != nil {
			return gapError{missing}
		}
		return nil
	})
	return h, err
}

// listWithArchive lists the tenant's directory first, because files are deleted after their log is stored.
func (t tenant) listWithArchive(ctx context.Context, floors Floors) (catalog.Catalog, catalog.Archive, error) {
	l, err := t.list(ctx, floors.of(t.key))
	if err != nil {
		return l.Catalog, nil, err
	}
	if l.Head().IsZero() && len(l.Strays()) == 0 {
		return l.Catalog, nil, t.noDataError()
	}
	archive, err := t.listArchive(ctx, floors.of(t.key))
	return l.Catalog, archive.entries, err
}

// StoredUpload describes one upload of a tenant's history.
type StoredUpload struct {
	Version Version `json:"version"`
	// Time is as in [Exported].
	Time time.Time `json:"time"`
	// Bytes is the size of its compressed pages. It is 0 if the upload is left only as part of a merged file.
	Bytes int64 `json:"upload_bytes,omitzero"`
	// UsedBytes is the size of the database afterward, without its free pages. It is 0 if that is unknown.
	UsedBytes int64 `json:"used_bytes,omitzero"`
	// Change is how much the upload has added to that, or nil if that is unknown.
	Change *int64 `json:"change_bytes,omitempty"`
}

// UploadsRequest is the argument of [Store.Uploads].
type UploadsRequest struct {
	// Key is SERVICE/KEY.
	Key    string
	Floors Floors
	// Since and Until are both included. A zero Until means no limit.
	Since, Until time.Time
}

func (r UploadsRequest) overlaps(began, ended time.Time) bool {
	return !ended.Before(r.Since) && (r.Until.IsZero() || !began.After(r.Until))
}

// Uploads visits the retained uploads of a time, oldest first, until visit fails. It returns the names of the logs that
// it has skipped as corrupt. It unpacks one log at a time, in [os.TempDir].
func (s *Store) Uploads(ctx context.Context, req UploadsRequest, visit func(StoredUpload) error) (corrupt []string, err error) {
	ctx = objects.WithRetryLimit(ctx, DefaultTimeout)
	workspace, err := local.NewWorkspace(os.TempDir())
	if err != nil {
		return nil, err
	}
	defer workspace.Close()
	dir, err := workspace.NewDir("list")
	if err != nil {
		return nil, err
	}
	l := uploadLister{tenant: s.tenant(req.Key), request: req, dir: dir, visit: visit}
	err = withRelisting(func() error { return l.listRest(ctx) })
	return l.corrupt, err
}

// uploadLister is one call of [Store.Uploads].
type uploadLister struct {
	tenant
	request UploadsRequest
	dir     local.Dir
	visit   func(StoredUpload) error

	stored  restorer        // fetches the files
	files   catalog.Catalog // of the directory and the archive
	last    StoredUpload    // that it has passed
	corrupt []string
}

// listRest lists what follows l.last.
func (l *uploadLister) listRest(ctx context.Context) error {
	c, archive, err := l.listWithArchive(ctx, l.request.Floors)
	if err != nil {
		return err
	}
	l.stored = restorer{tenant: l.tenant}
	l.files = l.stored.withSummaries(c, archive)
	unlogged, _, err := l.readTimes(ctx, c.Uploads())
	if err != nil {
		return err
	}
	unlogged = slices.DeleteFunc(unlogged, func(u catalog.Upload) bool { return !l.request.overlaps(u.Time, u.Time) })
	for _, e := range archive {
		isNew := e.Version.Compare(l.last.Version) > 0 && !slices.Contains(l.corrupt, l.entryName(e))
		if e.Kind != catalog.Log || !isNew || !l.request.overlaps(e.Began, e.Ended) {
			continue
		}
		before := slices.DeleteFunc(slices.Clone(unlogged), func(u catalog.Upload) bool { return u.Version.Compare(e.From) > 0 })
		if err := l.pass(ctx, before, l.fetch); err != nil {
			return err
		}
		logged, err := l.unpackLog(ctx, e, l.dir)
		if errors.Is(err, errCorruptLog) {
			l.corrupt = append(l.corrupt, l.entryName(e))
			continue
		}
		if err == nil {
			err = l.pass(ctx, logged, l.dir.Read)
		}
		l.dir.RemoveFiles(filesOf(logged))
		if err != nil {
			return err
		}
	}
	return l.pass(ctx, unlogged, l.fetch)
}

// pass goes through the uploads that follow l.last, and visits those that were requested.
func (l *uploadLister) pass(ctx context.Context, uploads []catalog.Upload, fetch local.Fetcher) error {
	uploads = slices.DeleteFunc(slices.Clone(uploads), func(u catalog.Upload) bool { return u.Version.Compare(l.last.Version) <= 0 })
	used := make([]int64, len(uploads))
	reads, reading := errgroup.WithContext(ctx)
	reads.SetLimit(maxHeaderReads)
	for i, u := range uploads {
		reads.Go(func() (err error) {
			used[i], err = local.UsedBytes(reading, u.File, fetch)
			if _, isCorrupt := errors.AsType[*local.CorruptError](err); isCorrupt {
				return nil
			}
			return err
		})
	}
	if err := reads.Wait(); err != nil {
		return err
	}
	for i, u := range uploads {
		next := StoredUpload{Version: u.Version, Time: u.Time.UTC(), UsedBytes: used[i]}
		if u.Version.TXID == u.Base.TXID+1 || !u.Previous.IsZero() {
			next.Bytes = u.Size
		}
		before := l.last.UsedBytes
		if u.Previous != l.last.Version || u.Previous.IsZero() {
			before = l.usedBytesOf(ctx, u.Previous)
		}
		next.UsedBytes = cmp.Or(used[i], before)
		if before > 0 {
			next.Change = new(next.UsedBytes - before)
		}
		l.last = next
		if !l.request.overlaps(u.Time, u.Time) {
			continue
		}
		if err := l.visit(next); err != nil {
			return err
		}
	}
	return nil
}

// usedBytesOf returns the size of a version from the last file of its chain that has it, or 0.
func (l *uploadLister) usedBytesOf(ctx context.Context, v Version) int64 {
	chain, _ := l.files.Chain(v)
	for _, f := range slices.Backward(chain) {
		if used, err := local.UsedBytes(ctx, f, l.stored.fetch); used > 0 || err != nil {
			return used
		}
	}
	return 0
}
