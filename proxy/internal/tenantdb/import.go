package tenantdb

import (
	"context"
	"fmt"
	"os"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/catalog"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/local"
)

// This file implements "leasenode database import", which copies an ordinary SQLite file into the store.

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
	s.file = files[0] // the first capture of a copy has every page
	return nil
}

// Close deletes the temporary files.
func (s *Snapshot) Close() {
	if s.copy != nil {
		_ = s.copy.Close()
	}
	_ = s.workspace.Close()
}

// Import replaces a tenant's database with a snapshot. It does not read the previous database, so it also works if that
// is corrupt. The previous database becomes part of the tenant's history.
//
// Call [Store.Register] first. held must be a newly acquired lease, so that its epoch has no uploads yet.
//
// After [lease.ErrOutcomeUnknown], the tenant may have the old or the new database. It is safe to retry with a new
// lease.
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
		// Also store a marker: an empty object whose name says that this version exists. It lets later owners notice if
		// the uploaded file is missing.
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
