package tenantdb

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/semaphore"

	"github.com/leasenode/leasenode/proxy/internal/objects"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/catalog"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/local"
)

// This file adds uploads to a tenant's archive, and trims it. It reads them from the store unless they are on the local
// disk, so it does not matter which process or release has stored them. collector.go says when that happens.

const (
	// maxArchivers limits how many tenants a process archives at once. Each takes 2 MiB of memory, up to
	// [catalog.MaxLogUploads] file descriptors, and three times [catalog.MaxLogBytes] of disk.
	maxArchivers = 4
	// maxArchiveRequests is how many requests one of them has in progress.
	maxArchiveRequests = 16
)

// archiver works on an archive for the holder of the tenant's lease, who must have renewed that since the catalog's
// objects were stored. So the head is final, and no stray gets into the archive.
type archiver struct {
	tenant
	manager *Manager
	catalog catalog.Catalog // loses the files that turn out to be damaged
	archive catalog.Archive
	limits  catalog.Limits
	nearby  local.Dir // may have some of the files; empty if there is no such directory
	// isSketch leaves the store unchanged, and only finds out which versions an archive would keep.
	isSketch bool

	dropped bool    // versions were given up before their time
	damage  []error // one for each of those files
}

// update brings the archive up to date. After an error, it still has what the store is known to have.
func (a *archiver) update(ctx context.Context) error {
	if err := a.trim(ctx); err != nil || a.limits.Retention == 0 { // first, because the store may be full
		return err
	}
	for uploads := a.catalog.Unarchived(a.archive); len(uploads) > 1; {
		n := a.limits.Batch(uploads)
		err := a.addBatch(ctx, uploads[:n])
		if corrupt, ok := errors.AsType[*local.CorruptError](err); ok && slices.ContainsFunc(a.catalog.Files, corrupt.File.Same) {
			// That leaves a gap until the next merged file.
			a.catalog, a.damage = a.catalog.WithoutFile(corrupt.File), append(a.damage, err)
			first := uploads[0].Version
			uploads = slices.DeleteFunc(a.catalog.Unarchived(a.archive), func(u catalog.Upload) bool { return u.Version.Compare(first) < 0 })
			continue
		}
		if err != nil {
			return err
		}
		uploads = uploads[n-1:]
	}
	return nil
}

// trimmed returns what would stay of an archive.
func (a *archiver) trimmed(archive catalog.Archive) catalog.Archive {
	kept, dropped := archive.Trim(a.catalog, a.manager.config.Clock.Wall(), a.limits)
	a.dropped = a.dropped || dropped
	return kept
}

func (a *archiver) trim(ctx context.Context) error {
	kept := a.trimmed(a.archive)
	if !a.isSketch {
		dropped, err := a.unfold(ctx, a.archive.Without(kept))
		if err != nil {
			return err
		}
		if err := a.deleteEntries(ctx, dropped); err != nil {
			return err
		}
	}
	a.archive = kept
	return nil
}

// unfold returns the objects for which entries stand. It lists the archive only if some are folded.
func (a *archiver) unfold(ctx context.Context, entries catalog.Archive) (catalog.Archive, error) {
	isFolded := func(e catalog.Entry) bool { return !e.First.IsZero() }
	single := slices.DeleteFunc(slices.Clone(entries), isFolded)
	runs := entries.Without(single)
	if len(runs) == 0 {
		return entries, nil
	}
	l, err := a.listArchive(ctx, catalog.Epoch{})
	covered := slices.DeleteFunc(l.entries, func(stored catalog.Entry) bool {
		return !slices.ContainsFunc(runs, func(run catalog.Entry) bool { return run.Covers(stored) })
	})
	return covered.With(single.Without(covered)...), err
}

// addBatch archives what follows uploads[0].
func (a *archiver) addBatch(ctx context.Context, uploads []catalog.Upload) error {
	if err := a.manager.archiving.Acquire(ctx, 1); err != nil {
		return context.Cause(ctx)
	}
	defer a.manager.archiving.Release(1)
	dir, err := a.manager.workspace.NewDir("history")
	if err != nil {
		return err
	}
	defer func() { _ = dir.Remove() }()
	if err := a.stage(ctx, dir, uploads); err != nil {
		return err
	}

	added := a.archive.Extension(a.catalog, uploads, a.limits)
	added = added.Without(added.Without(a.trimmed(a.archive.With(added...)))) // of many origins, most would not last
	if a.isSketch {
		a.archive = a.archive.With(added...)
		return a.trim(ctx)
	}
	// The next owner continues from the newest entry that is no origin, so everything before that must be stored first.
	isOrigin := func(e catalog.Entry) bool { return e.Kind == catalog.Origin }
	rest := slices.DeleteFunc(slices.Clone(added), isOrigin)
	for _, e := range append(added.Without(rest), rest...) {
		if e.Kind == catalog.Log {
			err = a.addLog(ctx, dir, e, uploads)
		} else {
			err = a.put(ctx, e, "")
		}
		if err != nil {
			return err
		}
	}
	return a.trim(ctx)
}

// stage sets the times of uploads, and puts those that may be logged in dir.
//
// The times go into names, which decide what is exact and what expires. So each comes from a log or a verified file,
// unless that is too large to download for its time alone.
func (a *archiver) stage(ctx context.Context, dir local.Dir, uploads []catalog.Upload) error {
	reads, ctx := errgroup.WithContext(ctx)
	reads.SetLimit(maxArchiveRequests)
	disk := semaphore.NewWeighted(catalog.MaxLogBytes) // for the files that are only verified
	log := slices.IndexFunc(a.archive, func(e catalog.Entry) bool { return e.Kind == catalog.Log && e.Version == uploads[0].Version })
	for i, u := range uploads {
		if i == 0 && log >= 0 {
			uploads[i].Time = a.archive[log].Ended
			continue
		}
		isLocal := a.nearby != "" && os.Link(a.nearby.FilePath(u.File), dir.FilePath(u.File)) == nil
		reads.Go(func() (err error) {
			mayLog := i > 0 && a.limits.MayLog(u)
			mustVerify := !a.isSketch && u.Size <= catalog.MaxLogBytes
			if mustVerify && !mayLog {
				if err := disk.Acquire(ctx, u.Size); err != nil {
					return context.Cause(ctx)
				}
				defer disk.Release(u.Size)
				defer dir.RemoveFiles([]catalog.File{u.File})
			}
			fetch := dir.Read
			switch {
			case isLocal && (!mustVerify || dir.VerifyFile(ctx, u.File) == nil):
			case mustVerify:
				dir.RemoveFiles([]catalog.File{u.File}) // a corrupt link
				err = dir.Download(ctx, u.File, a.fetch)
			default:
				fetch = a.fetch
			}
			if err == nil {
				uploads[i].Time, err = local.CaptureTime(ctx, u.File, fetch)
			}
			if _, isMissing := errors.AsType[gapError](err); isMissing {
				return local.Corrupt(u.File, objects.ErrNotFound)
			}
			return err
		})
	}
	return reads.Wait()
}

// addLog stores a log of uploads that are in dir, and its summary.
func (a *archiver) addLog(ctx context.Context, dir local.Dir, log catalog.Entry, uploads []catalog.Upload) (err error) {
	var files []catalog.File
	lastSnapshot := 0
	for _, u := range uploads[1:] {
		f := u.File
		switch {
		case !log.Leads(u.Previous):
			continue
		case f.IsSnapshot():
			lastSnapshot = len(files)
		case f.Base != u.Previous: // it has absorbed earlier files, which may be in another log
			f, err = dir.MergeAs(ctx, local.Merging{Inputs: []catalog.File{f}, Base: u.Previous, Version: f.Version})
			if err != nil {
				return err
			}
		}
		files = append(files, f)
	}

	packed, err := os.Create(filepath.Join(string(dir), "log"))
	if err != nil {
		return err
	}
	defer packed.Close()
	if err := writeLog(ctx, packed, dir, files); err != nil {
		return err
	}
	log.Size, err = packed.Seek(0, io.SeekCurrent)
	if err != nil {
		return err
	}
	summary, err := dir.Merge(ctx, files[lastSnapshot:])
	if err != nil {
		return err
	}
	if err := a.put(ctx, log, packed.Name()); err != nil {
		return err
	}
	e := catalog.Entry{Kind: catalog.Summary, From: summary.Base, Version: summary.Version, Size: summary.Size}
	return a.put(ctx, e, dir.FilePath(summary))
}

// put stores an entry. path has its content, unless it is empty.
func (a *archiver) put(ctx context.Context, e catalog.Entry, path string) (err error) {
	var content *os.File
	if path != "" {
		content, err = os.Open(path)
		if err != nil {
			return err
		}
		defer content.Close()
	}
	err = a.store.objects.Put(ctx, a.entryName(e), io.NewSectionReader(localFile{content}, 0, e.Size))
	if err != nil {
		return fmt.Errorf("store the history: %w", err)
	}
	a.archive = a.archive.With(e)
	return a.store.confirmManifest(ctx)
}
