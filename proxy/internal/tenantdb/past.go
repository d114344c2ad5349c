package tenantdb

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/catalog"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/local"
)

// This file restores earlier versions. The summaries of the archive and the uploads in its logs are files like those of
// the tenant's directory, so that is an ordinary restore, from a catalog that has them all.

// maxHeaderReads is how many files' headers a command reads at once.
const maxHeaderReads = 32

// past restores from a tenant's directory and its archive.
type past struct {
	*restorer
	files    catalog.Catalog
	unopened catalog.Archive // its logs
	timeline *catalog.Timeline
	unlogged []catalog.Upload // whose times are from headers that no checksum has confirmed
	// corruption names the objects that have turned out to be corrupt, and cause is the error of the first.
	corruption []string
	cause      error
}

// readPast lists the archive. c must have been listed before, because files are deleted after their log is stored.
func (r *restorer) readPast(ctx context.Context, c catalog.Catalog) (*past, error) {
	l, err := r.listArchive(ctx, catalog.Epoch{})
	if err != nil {
		return nil, err
	}
	uploads, corrupt, err := r.readTimes(ctx, c.Uploads())
	if err != nil {
		return nil, err
	}
	p := &past{
		restorer: r, files: r.withSummaries(c, l.entries), unopened: l.entries, unlogged: uploads,
		timeline: catalog.NewTimeline(c.Head(), uploads, l.entries),
	}
	for _, err := range corrupt {
		p.exclude(err)
	}
	return p, nil
}

// withSummaries returns a copy of c with the summaries of an archive, and lets r fetch those.
func (r *restorer) withSummaries(c catalog.Catalog, a catalog.Archive) catalog.Catalog {
	all := catalog.Catalog{Files: slices.Clone(c.Files), Markers: c.Markers}
	r.archived = map[catalog.File]string{}
	for _, e := range a {
		if e.Kind == catalog.Summary && !slices.ContainsFunc(c.Files, e.File().Same) {
			all.Files = append(all.Files, e.File())
			r.archived[e.File()] = r.entryName(e)
		}
	}
	return all
}

// readTimes returns uploads with their times, except those whose header is corrupt.
func (t tenant) readTimes(ctx context.Context, uploads []catalog.Upload) (intact []catalog.Upload, corrupt []*local.CorruptError, err error) {
	faults := make([]*local.CorruptError, len(uploads))
	reads, ctx := errgroup.WithContext(ctx)
	reads.SetLimit(maxHeaderReads)
	for i, u := range uploads {
		reads.Go(func() (err error) {
			uploads[i].Time, err = local.CaptureTime(ctx, u.File, t.fetch)
			if errors.As(err, &faults[i]) {
				return nil
			}
			return err
		})
	}
	err = reads.Wait()
	for i, u := range uploads {
		if faults[i] == nil {
			intact = append(intact, u)
		} else {
			corrupt = append(corrupt, faults[i])
		}
	}
	return intact, corrupt, err
}

func (p *past) exclude(corrupt *local.CorruptError) {
	p.files = p.files.WithoutFile(corrupt.File)
	p.noteCorrupt(p.objectName(corrupt.File), corrupt)
}

func (p *past) noteCorrupt(object string, err error) {
	p.corruption = append(p.corruption, object)
	if p.cause == nil {
		p.cause = err
	}
}

// open adds the uploads of the newest unopened log that is wanted, and reports whether there was one.
func (p *past) open(ctx context.Context, isWanted func(catalog.Entry) bool) (opened bool, err error) {
	for _, e := range slices.Backward(p.unopened) {
		if e.Kind != catalog.Log || !isWanted(e) {
			continue
		}
		p.unopened = p.unopened.Without(catalog.Archive{e})
		uploads, err := p.unpackLog(ctx, e, p.dir)
		if errors.Is(err, errCorruptLog) {
			p.noteCorrupt(p.entryName(e), fmt.Errorf("%s: %w", p.entryName(e), err))
			return true, nil
		}
		for _, u := range uploads {
			p.files.Files = append(slices.DeleteFunc(p.files.Files, u.Same), u.File)
		}
		p.timeline.Add(uploads)
		return true, err
	}
	return false, nil
}

// restoreVersion returns the chain of v, or [ErrCorrupt] if no intact objects lead to it.
func (p *past) restoreVersion(ctx context.Context, v catalog.Version) ([]catalog.File, error) {
	for {
		if _, missing := p.files.Chain(v); missing != nil {
			opened, err := p.open(ctx, p.files.Extends(v))
			if err != nil {
				return nil, err
			}
			if !opened {
				return nil, corruptError{cmp.Or(p.cause, missing)}
			}
			continue
		}
		chain, err := p.restore(ctx, p.files, v)
		for _, corrupt := range p.corrupt { // a log can have an intact file of the same name
			p.exclude(corrupt)
		}
		p.corrupt = nil
		if !errors.Is(err, ErrCorrupt) {
			return chain, err
		}
	}
}

// restoreNamed is restoreVersion for a version that may never have existed.
func (p *past) restoreNamed(ctx context.Context, v catalog.Version) ([]catalog.File, error) {
	for !slices.ContainsFunc(p.files.Files, func(f catalog.File) bool { return f.Version == v }) {
		opened, err := p.open(ctx, func(e catalog.Entry) bool { return e.Version == v || (e.Leads(v) && e.From != v) })
		switch {
		case err != nil:
			return nil, err
		case !opened && p.cause != nil:
			return nil, fmt.Errorf("%s has no intact version %v: %w", p.key, v, p.cause)
		case !opened:
			return nil, fmt.Errorf(`%s has no version %v; "leasenode database list %[1]s --since 1h" shows the latest`, p.key, v)
		}
	}
	return p.restoreVersion(ctx, v)
}

// restoreAt restores the newest intact version that is not later than a time. inexact is nil if that is exact.
func (p *past) restoreAt(ctx context.Context, at time.Time) (chain []catalog.File, inexact *InexactError, err error) {
	candidates, ambiguous := p.timeline.At(at)
	for opened := true; opened && len(candidates) > 0; {
		opened, err = p.open(ctx, func(e catalog.Entry) bool { return e.Leads(candidates[0].Version) })
		if err != nil {
			return nil, nil, err
		}
		candidates, ambiguous = p.timeline.At(at)
	}

	for _, u := range candidates {
		chain, err = p.restoreVersion(ctx, u.Version)
		if errors.Is(err, ErrCorrupt) {
			continue
		}
		if err != nil {
			return nil, nil, err
		}
		since, err := p.incompleteSince(ctx, u.Version, at)
		if ambiguous || !since.IsZero() {
			inexact = &InexactError{Nearest: u.Version, IncompleteSince: since, ClocksDisagree: ambiguous}
		}
		return chain, inexact, err
	}
	switch oldest := p.timeline.Oldest(); {
	case err != nil:
	case !oldest.IsZero():
		err = fmt.Errorf("the oldest retained version of %s is from %s", p.key, oldest.UTC().Format(time.RFC3339Nano))
	case p.cause != nil:
		err = corruptError{p.cause}
	default: // no chain is complete, so report which file the head lacks
		_, err = p.files.Chain(p.files.Head())
		err = gapError{err}
	}
	return nil, nil, err
}

// incompleteSince returns the time from which v may lack writes that were acknowledged by at, or zero if it lacks none.
func (p *past) incompleteSince(ctx context.Context, v catalog.Version, at time.Time) (time.Time, error) {
	period := p.timeline.PeriodOf(v)
	if !period.Includes(at) {
		return period.Until.UTC(), nil
	}
	// If the period has its end from a corrupt file, it may have ended sooner. A file that is too large to download for
	// that alone is trusted.
	i := slices.IndexFunc(p.unlogged, func(u catalog.Upload) bool { return u.Previous == v && u.Time.Equal(period.Until) })
	if i < 0 || p.unlogged[i].Size > catalog.MaxLogBytes {
		return time.Time{}, nil
	}
	if excluded, err := p.excludeIfCorrupt(ctx, p.unlogged[i].File); !excluded {
		return time.Time{}, err
	}
	return period.From.UTC(), nil
}

// misdatedFile returns the corrupt file whose header has made a restored chain seem not to be later than a time. The
// restore has not verified that file if it has used a merged one.
func (p *past) misdatedFile(ctx context.Context, chain []catalog.File, at time.Time) (f catalog.File, found bool, err error) {
	last := chain[len(chain)-1]
	captured, err := local.CaptureTime(ctx, last, p.dir.Read)
	i := slices.IndexFunc(p.unlogged, func(u catalog.Upload) bool { return u.Version == last.Version })
	if err != nil || !captured.After(at) || i < 0 {
		return f, false, err
	}
	found, err = p.excludeIfCorrupt(ctx, p.unlogged[i].File)
	return p.unlogged[i].File, found, err
}

// excludeIfCorrupt verifies a stored file. An error means that it is not known to be intact or corrupt.
func (p *past) excludeIfCorrupt(ctx context.Context, f catalog.File) (excluded bool, err error) {
	err = p.dir.Download(ctx, f, p.fetch)
	if corrupt, ok := errors.AsType[*local.CorruptError](err); ok {
		p.exclude(corrupt)
		return true, nil
	}
	return false, err
}
