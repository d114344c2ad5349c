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

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/internal/tenantdb/internal/catalog"
	"github.com/leasenode/leasenode/internal/tenantdb/internal/local"
	"github.com/leasenode/leasenode/lease"
)

// This file implements "leasenode database export" and "import", which copy a tenant's database between the store
// and an ordinary SQLite file.
//
// An export can choose from the tenant's "history": the versions that can still be restored, oldest first. Each is
// represented by the last file of its "chain": a snapshot, and the files with the changes since. The "head" is the
// current version.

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

// ExportRequest is the argument of [Store.Export].
type ExportRequest struct {
	// Key is SERVICE/KEY.
	Key string
	// Path must not exist.
	Path string
	// At selects the newest intact version that is not later. The zero value selects the current one.
	At time.Time
}

// Exported describes the version that was exported.
type Exported struct {
	Epoch uint64 `json:"epoch"`
	// Time is when its last commit was uploaded, on the clock of the proxy.
	Time time.Time `json:"time"`
	// Replica is where Litestream finds that epoch.
	Replica string `json:"replica"`
}

// Export writes a database to an ordinary SQLite file. It only reads the store, so it needs no cluster, and the
// tenant can be in use. The current version has every write that was acknowledged before the call.
func (s *Store) Export(ctx context.Context, req ExportRequest) (result Exported, err error) {
	for _, suffix := range []string{"", "-wal", "-journal"} { // SQLite would apply an old log to the new file
		if _, err := os.Lstat(req.Path + suffix); err == nil {
			return result, fmt.Errorf("%s: %w", req.Path+suffix, fs.ErrExist)
		}
	}

	if err := s.checkManifest(ctx); err != nil {
		return result, err
	}
	temp, err := os.MkdirTemp(filepath.Dir(req.Path), ".leasenode-export-")
	if err != nil {
		return result, err
	}
	defer os.RemoveAll(temp)

	// A listing can miss a file while the owner uploads or compacts. That causes a [gapError], after which
	// withRelisting() tries again.
	err = withRelisting(func() (err error) {
		result, err = s.tenant(req.Key).restoreAt(ctx, req.At, local.Dir(temp))
		return err
	})
	if err != nil {
		return result, err
	}
	return result, local.Dir(temp).Save(ctx, req.Path)
}

// restoreAt restores the newest intact version that is not later than cutoff, or the current one if cutoff is zero.
func (t tenant) restoreAt(ctx context.Context, cutoff time.Time, dir local.Dir) (Exported, error) {
	// An owner skips the epochs up to the key's "floor", whose data was declared erased. Only the cluster knows the
	// floor, and an export does not contact it.
	const noFloor = 0
	l, err := t.list(ctx, noFloor)
	if err != nil {
		return Exported{}, err
	}
	if l.Head() == (catalog.Version{}) {
		return Exported{}, fmt.Errorf("%s has no data of %s", t.store.url, t.key())
	}

	if cutoff.IsZero() {
		return t.restoreCurrent(ctx, l.Catalog, dir)
	}
	return t.restoreUntil(ctx, l.Catalog, cutoff, dir)
}

func (t tenant) restoreCurrent(ctx context.Context, c catalog.Catalog, dir local.Dir) (Exported, error) {
	if _, err := c.Chain(c.Head()); err != nil {
		return Exported{}, gapError{err}
	}
	history := c.History()
	return t.restoreThrough(ctx, c, history[len(history)-1], dir)
}

func (t tenant) restoreUntil(
	ctx context.Context, c catalog.Catalog, cutoff time.Time, dir local.Dir,
) (Exported, error) {
	history := c.History()
	if len(history) == 0 { // only then does it matter that the current version lacks a file
		if _, err := c.Chain(c.Head()); err != nil {
			return Exported{}, gapError{err}
		}
	}
	candidates, err := t.historyUntil(ctx, history, cutoff)
	if err != nil {
		return Exported{}, err
	}
	// Try the newest candidate first, and fall back to an older one only if it is corrupt.
	var result Exported
	for _, last := range slices.Backward(candidates) {
		result, err = t.restoreThrough(ctx, c, last, dir)
		if !errors.Is(err, ErrCorrupt) {
			break
		}
	}
	return result, err
}

// restoreThrough restores the version whose chain ends with the given file. After an error, dir has no database.
func (t tenant) restoreThrough(
	ctx context.Context, c catalog.Catalog, last catalog.File, dir local.Dir,
) (Exported, error) {
	captured, err := t.captureTime(ctx, last)
	if err != nil {
		return Exported{}, err
	}
	result := Exported{Epoch: last.Epoch, Time: captured.UTC(), Replica: t.store.url + "/" + t.replicaDir(last.Epoch)}
	return result, t.restore(ctx, c, last.Version(), dir)
}

// historyUntil returns the part of a history that is not later than cutoff. It reads the times from the files, because
// those of a listing are rounded, and change when a store is copied.
func (t tenant) historyUntil(ctx context.Context, history []catalog.File, cutoff time.Time) ([]catalog.File, error) {
	// This is a binary search that drops the corrupt files it meets.
	var accepted []catalog.File
	var oldestRejected time.Time
	for undecided := history; len(undecided) > 0; {
		middle := len(undecided) / 2
		older, newer := undecided[:middle], undecided[middle+1:]
		captured, err := t.captureTime(ctx, undecided[middle])
		switch {
		case errors.Is(err, ErrCorrupt):
			undecided = slices.Concat(older, newer)
		case err != nil:
			return nil, err
		case captured.After(cutoff):
			oldestRejected = captured
			undecided = older
		default:
			accepted = append(accepted, undecided[:middle+1]...)
			undecided = newer
		}
	}

	switch {
	case len(accepted) > 0:
		return accepted, nil
	case oldestRejected.IsZero(): // no file was readable
		return nil, ErrCorrupt
	default:
		return nil, fmt.Errorf("the oldest retained version of %s is from %s",
			t.key(), oldestRejected.UTC().Format(time.RFC3339Nano))
	}
}

// captureTime reads from the header of a stored file when the owner wrote it.
func (t tenant) captureTime(ctx context.Context, f catalog.File) (time.Time, error) {
	content, err := t.fetch(ctx, f)
	if err != nil {
		return time.Time{}, err
	}
	defer content.Close()
	captured, err := local.CaptureTime(content)
	return captured, explainCorruption(err)
}

// Snapshot is a database that is ready to be imported.
type Snapshot struct {
	workspace *local.Workspace
	copy      *local.Copy
	file      catalog.File
}

// NewSnapshot reads and checks a SQLite database, which may be in use. The caller must call Close.
func NewSnapshot(ctx context.Context, path string) (*Snapshot, error) {
	workspace, err := local.NewWorkspace(os.TempDir())
	if err != nil {
		return nil, err
	}
	s := &Snapshot{workspace: workspace}
	if err := s.load(ctx, path); err != nil {
		s.Close()
		return nil, err
	}
	return s, nil
}

// load copies the database at path, and converts the copy to one file in the store's format, Litestream's LTX.
func (s *Snapshot) load(ctx context.Context, path string) error {
	dir, err := s.workspace.NewDir()
	if err != nil {
		return err
	}
	if err := dir.Load(ctx, path); err != nil {
		return err
	}

	s.copy, err = local.Open(dir, 0) // the epoch is not known yet; Import sets it
	if err != nil {
		return err
	}
	files, err := s.copy.Capture(ctx)
	if err != nil {
		return err
	}
	s.file = files[0] // the first capture of a copy is a snapshot
	return nil
}

// Close deletes the temporary files.
func (s *Snapshot) Close() {
	if s.copy != nil {
		_ = s.copy.Close()
	}
	_ = s.workspace.Close()
}

// Import replaces a tenant's database with a snapshot. The lease must be newly acquired, so that its epoch has no
// uploads yet. The previous database becomes history, and is not read, so an import also works if that is corrupt. Call
// [Store.Register] first.
//
// After [lease.ErrOutcomeUnknown], the tenant has either database, and it is safe to retry with a new lease.
func (s *Store) Import(ctx context.Context, held *holder.Lease, snapshot *Snapshot) error {
	t := s.tenant(held.Key())
	// Check that the lease's epoch is above all those in the store.
	if _, err := t.listForNewOwner(ctx, held); err != nil {
		return err
	}
	f := snapshot.file
	f.Epoch = held.Epoch()
	err := t.upload(ctx, snapshot.copy.Dir, f)
	if err == nil {
		// A marker records that this version exists, so that later owners notice if its file is missing.
		err = t.putMarker(ctx, t.marker(held, f.Version()))
	}

	if err == nil {
		// The renewal proves that the key has had no later owner yet, so every later owner will find the import.
		err = held.Renew(ctx)
	}
	if err != nil {
		return fmt.Errorf("%v: %w", err, lease.ErrOutcomeUnknown)
	}
	return nil
}
