package tenantdb

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/proxy/internal/objects"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/catalog"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/local"
)

// This file implements "leasenode database export", which copies a tenant's database from the store
// to an ordinary SQLite file.

// ServiceOf returns the service in the key of a tenant's lease, or a [*lease.InvalidError] for another key.
func ServiceOf(key string) (string, error) {
	service, name, _ := strings.Cut(key, "/")
	decoded, _ := url.PathUnescape(name)
	isSegment := name != "" && name != "." && name != ".."
	if service == "" || !isSegment || name != url.PathEscape(decoded) {
		return "", &lease.InvalidError{
			Field:   "key",
			Problem: fmt.Sprintf("is %.300q", key),
			Limit:   "SERVICE/KEY, with KEY percent-encoded as in the Leasenode-Key header",
		}
	}
	return service, nil
}

// Version names the state of a database after an upload.
type Version = catalog.Version

// ParseVersion is the inverse of [Version.String].
func ParseVersion(text string) (v Version, ok bool) { return catalog.ParseVersion(text) }

// ExportRequest is the argument of [Store.Export]. It selects the current version, unless At or Version is set.
type ExportRequest struct {
	// Key is SERVICE/KEY.
	Key string
	// Path must not exist.
	Path string
	// At selects the version that has exactly the writes up to that time; see [InexactError].
	At time.Time
	// Version selects exactly that version, which may be a stray.
	Version Version
}

// Exported describes the version that was exported.
type Exported struct {
	Version Version `json:"version"`
	// Time is when its last commit was uploaded, on the clock of the proxy.
	Time time.Time `json:"time"`
	// Exact is always true.
	Exact bool `json:"exact"`
	// Strays has the last version of each series that is not part of the history.
	Strays []Version `json:"strays,omitempty"`
	// Corrupt names the objects that the export had to do without.
	Corrupt []string `json:"corrupt,omitempty"`
}

// InexactError means that no version is known to have every write up to [ExportRequest].At, and no later one.
type InexactError struct {
	// Nearest is the newest intact version up to that time.
	Nearest Version
	// IncompleteSince is set if that may lack writes. Those are from that time on.
	IncompleteSince time.Time
	// ClocksDisagree says that the uploads' times decrease somewhere, so that another version fits the time too.
	ClocksDisagree bool
}

func (e *InexactError) Error() string {
	reason := "the clock of a proxy was wrong, so several versions fit it"
	if !e.IncompleteSince.IsZero() {
		reason = "the history after " + e.IncompleteSince.Format(time.RFC3339Nano) + " was dropped or is corrupt"
	}
	return fmt.Sprintf(`no export is exact for that time, because %s; to export the newest intact version before it, `+
		`pass --at %v, or choose another with "leasenode database list"`, reason, e.Nearest)
}

// Export writes a database to an ordinary SQLite file. It only reads the store, so it needs no cluster, and the
// tenant can be in use. The current version has every write that was acknowledged before the call.
// In a store that [Store.Adopt] has replaced, req must select a version, or a time up to the adoption.
func (s *Store) Export(ctx context.Context, req ExportRequest) (result Exported, err error) {
	for _, suffix := range []string{"", "-wal", "-journal"} { // SQLite would apply an old log to the new file
		if _, err := os.Lstat(req.Path + suffix); err == nil {
			return result, fmt.Errorf("%s: %w", req.Path+suffix, fs.ErrExist)
		}
	}

	ctx = objects.WithRetryLimit(ctx, DefaultTimeout)
	current, err := s.readManifest(ctx)
	if err != nil {
		return result, err
	}
	if err := s.checkNotMoved(ctx, current, req); err != nil {
		return result, err
	}
	temp, err := os.MkdirTemp(filepath.Dir(req.Path), ".leasenode-export-")
	if err != nil {
		return result, err
	}
	defer os.RemoveAll(temp)

	r := restorer{tenant: s.tenant(req.Key), dir: local.Dir(temp)}
	// A listing that overlaps a deletion can miss both the deleted files and their replacement, and so have an older
	// head. Two listings in a row cannot; see deletionInterval.
	earlier, err := r.listDir(ctx, catalog.Epoch{})
	if err != nil {
		return result, err
	}
	var chain []catalog.File
	err = withRelisting(func() error {
		l, err := r.list(ctx, catalog.Epoch{}) // only the cluster knows a floor
		if err != nil {
			return err
		}
		isOlder := earlier.Head().Compare(l.Head()) > 0 && !l.Epoch().After(earlier.Epoch())
		if isOlder && !l.Head().IsZero() { // an erasure is no gap
			return gapError{catalog.MissingError(earlier.Head())}
		}
		result.Strays = l.Strays()
		chain, err = r.restoreRequested(ctx, l.Catalog, req, &result)
		return err
	})
	if corrupt, ok := errors.AsType[corruptError](err); ok && !req.At.IsZero() {
		err = fmt.Errorf("%v, and no version up to that time is intact; put the objects back, or try a later time. "+
			`Only if the current version is corrupt too, run "leasenode database import" with a backup, or with the copy `+
			`that a replica may have kept in $TMPDIR/leasenode-kept-*. If you have neither, erase the tenant with `+
			`"leasenode forget --evict", which also deletes such a copy`,
			corrupt.cause)
	}
	if err != nil {
		if len(result.Strays) > 0 {
			err = fmt.Errorf("%w; --at also takes the stray versions %v", err, result.Strays)
		}
		return result, err
	}

	last := chain[len(chain)-1]
	captured, err := local.CaptureTime(ctx, last, r.dir.Read)
	if err != nil {
		return result, err
	}
	for _, corrupt := range r.corrupt {
		result.Corrupt = append(result.Corrupt, r.objectName(corrupt.File))
	}
	result.Version, result.Exact = last.Version, true
	result.Time = captured.UTC()
	return result, r.dir.Save(req.Path)
}

// restoreRequested returns a chain that is not empty, or an error. It adds the corrupt objects that are not in r.corrupt
// to result.
func (r *restorer) restoreRequested(ctx context.Context, c catalog.Catalog, req ExportRequest, result *Exported) (chain []catalog.File, err error) {
	isListed := slices.ContainsFunc(c.Files, func(f catalog.File) bool { return f.Version == req.Version })
	if isListed {
		chain, err = r.restore(ctx, c, req.Version)
		if !errors.Is(err, ErrCorrupt) { // or a log may have it too
			return chain, err
		}
		r.corrupt = nil
	}
	switch {
	case c.IsEmpty(), c.Head().IsZero() && req.Version.IsZero():
		return nil, r.noDataError()
	case req.At.IsZero() && req.Version.IsZero():
		return r.restore(ctx, c, c.Head())
	}

	p, err := r.readPast(ctx, c)
	if err != nil {
		return nil, err
	}
	var inexact *InexactError
	if req.Version.IsZero() {
		chain, inexact, err = p.restoreAt(ctx, req.At)
	} else {
		chain, err = p.restoreNamed(ctx, req.Version)
	}
	if err == nil && req.Version.IsZero() {
		f, found, err := p.misdatedFile(ctx, chain, req.At)
		if err != nil {
			return nil, err
		}
		if found {
			chain, err = r.restoreRequested(ctx, c.WithoutFile(f), req, result)
			result.Corrupt = append(result.Corrupt, r.fileName(f))
			return chain, err
		}
	}
	result.Corrupt = p.corruption
	if err == nil && inexact != nil {
		return nil, inexact
	}
	return chain, err
}
