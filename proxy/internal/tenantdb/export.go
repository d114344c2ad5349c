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
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/catalog"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/local"
)

// This file implements "leasenode database export", which copies a tenant's database from the store
// to an ordinary SQLite file.
//
// Each upload creates a version of the database. The current version is the "head". Restoring a version takes a "chain"
// of files: a snapshot, and the changes since. The tenant's "history" lists the versions that can still be restored,
// oldest first, by the last file of each chain.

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
	// At selects the newest intact version up to that time. The zero value selects the current one.
	At time.Time
}

// Exported describes the version that was exported.
type Exported struct {
	Epoch uint64 `json:"epoch"`
	// Time is when its last commit was uploaded, on the clock of the proxy.
	Time time.Time `json:"time"`
	// Replica is the "replica URL" from which Litestream can restore that epoch. It is not a replica of the service.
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
		return Exported{}, fmt.Errorf("%s has %w of %s", t.store.url, ErrNoData, t.key())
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
	if len(history) == 0 { // no chain is complete, so report which file the head lacks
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

// historyUntil returns the part of a history that is not later than cutoff, or an error if that part is empty.
func (t tenant) historyUntil(ctx context.Context, history []catalog.File, cutoff time.Time) ([]catalog.File, error) {
	history = slices.Clone(history)
	// The result can be empty because all files are corrupt, or because all readable ones are too new.
	whyEmpty := ErrCorrupt

	// This is a binary search. Invariant: history[:low] is at or before cutoff, and history[high:] is after it.
	low, high := 0, len(history)
	for low < high {
		middle := (low + high) / 2
		captured, err := t.captureTime(ctx, history[middle])
		switch {
		case errors.Is(err, ErrCorrupt): // its time is unknown, so continue without it
			history = slices.Delete(history, middle, middle+1)
			high--
		case err != nil:
			return nil, err
		case captured.After(cutoff):
			whyEmpty = t.tooEarlyError(captured)
			high = middle
		default:
			low = middle + 1
		}
	}
	if low == 0 {
		return nil, whyEmpty
	}
	return history[:low], nil
}

func (t tenant) tooEarlyError(oldest time.Time) error {
	return fmt.Errorf("the oldest retained version of %s is from %s", t.key(), oldest.UTC().Format(time.RFC3339Nano))
}

// captureTime reads from the header of a stored file when the owner wrote it. The times of a listing are rounded, and
// change when a store is copied.
func (t tenant) captureTime(ctx context.Context, f catalog.File) (time.Time, error) {
	content, err := t.fetch(ctx, f)
	if err != nil {
		return time.Time{}, err
	}
	defer content.Close()
	captured, err := local.CaptureTime(content)
	return captured, explainCorruption(err)
}
