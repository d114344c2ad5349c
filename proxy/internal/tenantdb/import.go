package tenantdb

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/proxy/internal/objects"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/catalog"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/local"
)

// This file implements "leasenode database import", which copies an ordinary SQLite file into the store.

// Snapshot is a database that is ready to be imported.
type Snapshot struct {
	workspace *local.Workspace
	dir       local.Dir
	file      catalog.File
	alarms    Alarms
}

// NewSnapshot reads a SQLite database, which may be in use. The caller must call Close.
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

func (s *Snapshot) load(ctx context.Context, path string) (err error) {
	s.dir, err = s.workspace.NewDir("import")
	if err != nil {
		return err
	}
	if err := s.dir.Load(ctx, path); err != nil {
		return err
	}
	s.alarms, err = s.dir.ReadAlarms(ctx)
	if err == nil {
		s.file, err = s.dir.Snapshot(ctx)
	}
	if err != nil {
		return fmt.Errorf("read %s: %w", path, err)
	}
	return nil
}

// Check returns an error if SQLite finds the database corrupt.
func (s *Snapshot) Check(ctx context.Context) error { return s.dir.Check(ctx) }

// Close deletes the temporary files.
func (s *Snapshot) Close() { _ = s.workspace.Close() }

// Import replaces a tenant's database with a snapshot. It does not read the previous database, so it also works if that
// is corrupt or absent. The previous database becomes part of the tenant's history.
//
// Call [Store.Bind] first. held must be a newly acquired lease, so that its epoch has no uploads yet.
//
// After [lease.ErrOutcomeUnknown], the tenant may have the old or the new database. It is safe to retry with a new
// lease.
func (s *Store) Import(ctx context.Context, held *holder.Lease, snapshot *Snapshot) error {
	ctx = objects.WithRetryLimit(ctx, DefaultTimeout)
	t := s.tenant(held.Key())
	l, err := t.listForNewOwner(ctx, held)
	_, absent := errors.AsType[gapError](err)
	if err != nil && !absent {
		return err
	}
	// The first marker links the import to the history. For an absent tenant, it would pass for an empty database.
	if !absent {
		if err := t.putMarker(ctx, t.marker(held, l.Head())); err != nil {
			return err
		}
	}
	// The previous owner has kept writing since the snapshot was made, so that gets a later time.
	f, err := snapshot.dir.MergeAs(ctx, local.Merging{
		Inputs:  []catalog.File{snapshot.file},
		Version: catalog.Version{Epoch: s.epoch(held.Epoch()), TXID: snapshot.file.Version.TXID},
		Time:    s.bound.clock.Wall(),
	})
	if err != nil {
		return err
	}
	defer snapshot.dir.RemoveFiles([]catalog.File{f})
	return t.withNote(ctx, held, snapshot.alarms, func() error { return t.putOnlyFile(ctx, held, f, snapshot.dir.FilePath(f)) })
}

// putOnlyFile stores the file at path as the first and last of an epoch, after the marker of its origin.
func (t tenant) putOnlyFile(ctx context.Context, held *holder.Lease, f catalog.File, path string) error {
	content, err := os.Open(path)
	if err != nil {
		return err
	}
	defer content.Close()
	if err := held.Renew(ctx); err != nil {
		return err
	}
	for _, step := range []func() error{
		func() error { return t.putFile(ctx, f, content) },
		func() error { return t.putMarker(ctx, t.marker(held, f.Version)) },
		func() error { return t.putIndex(ctx, held) },
		// The renewal proves that the key has had no later owner yet, so every later owner will find the file.
		func() error { return held.Renew(ctx) },
	} {
		if err := step(); err != nil {
			return unknownOutcomeError{cmp.Or(context.Cause(ctx), err)}
		}
	}
	return nil
}

// unknownOutcomeError is [lease.ErrOutcomeUnknown] for an upload.
type unknownOutcomeError struct{ cause error }

func (e unknownOutcomeError) Error() string {
	return fmt.Sprintf(`%v; the tenant may or may not have the new data: see its versions in "leasenode database list"`,
		e.cause)
}

func (unknownOutcomeError) Unwrap() error { return lease.ErrOutcomeUnknown }
