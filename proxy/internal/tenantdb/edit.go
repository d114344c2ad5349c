package tenantdb

import (
	"cmp"
	"context"
	"errors"
	"os"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/proxy/internal/objects"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/catalog"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/local"
)

// ErrUnused means that a command has never read the database of its [Edit], so it may have changed another file.
var ErrUnused = errors.New("the command has never read the tenant's database through SQLite; " +
	`have it open $LEASENODE_DATABASE, or name its fixed path in --sqlite-link; to copy the database, use "leasenode database export"`)

// Edit is a local copy of a tenant's database for "leasenode database exec". Its commits are stored together, or not at
// all. It is not safe for concurrent use.
type Edit struct {
	tenant    tenant
	held      *holder.Lease
	workspace *local.Workspace
	copy      *local.Copy
	link      link
	chain     []catalog.File
}

// BeginEdit restores a tenant that exists, or returns [ErrNoData]. It stores nothing. Call [Store.Bind] first. held must
// be a newly acquired lease. The caller must call Close.
func (s *Store) BeginEdit(ctx context.Context, held *holder.Lease) (*Edit, error) {
	workspace, err := local.NewWorkspace(os.TempDir())
	if err != nil {
		return nil, err
	}
	e := &Edit{tenant: s.tenant(held.Key()), held: held, workspace: workspace}
	if err := e.restore(objects.WithRetryLimit(ctx, DefaultTimeout)); err != nil {
		e.Close()
		return nil, cmp.Or(held.Check(), err)
	}
	return e, nil
}

func (e *Edit) restore(ctx context.Context) error {
	dir, err := e.workspace.NewDir(e.tenant.store.groupOf(e.held.Key()))
	if err != nil {
		return err
	}
	r := restorer{tenant: e.tenant, dir: dir}
	err = withRelisting(func() error {
		l, err := e.tenant.listForNewOwner(ctx, e.held)
		if err != nil {
			return err
		}
		if l.Head().IsZero() {
			return e.tenant.noDataError()
		}
		e.chain, err = r.restore(ctx, l.Catalog, l.Head())
		return err
	})
	if err != nil {
		return err
	}
	e.copy = local.NewCopy(dir, e.tenant.store.epoch(e.held.Epoch()), r.restored, e.tenant.store.bound.clock.Wall)
	if err := e.copy.WatchAlarms(ctx); err != nil {
		return err
	}
	_, err = e.copy.Attach(ctx)
	return err
}

// Path returns the SQLite file.
func (e *Edit) Path() string { return e.copy.Path() }

// Run calls command, which may use the database, and returns its error.
func (e *Edit) Run(ctx context.Context, command func() error) error {
	done := make(chan struct{})
	var assisting errgroup.Group
	assisting.Go(func() error { return e.copy.RunCheckpoints(ctx, done) })
	err := command()
	close(done)
	return cmp.Or(err, assisting.Wait())
}

// Store stores the commits so far in one upload, and reports whether there were any. It may be called only once. After
// [lease.ErrOutcomeUnknown], the tenant may have them all. It returns [ErrUnused] if nothing has read the database.
func (e *Edit) Store(ctx context.Context) (changed bool, err error) {
	if err := cmp.Or(e.copy.Verify(), e.copy.VerifyIndexed(), e.link.verify()); err != nil {
		return false, err
	}
	if !e.copy.Used() {
		return false, ErrUnused
	}
	f, changed, err := e.copy.Capture(ctx)
	if err != nil {
		return false, err
	}
	alarms, err := e.copy.Alarms(ctx)
	if err != nil {
		return false, err
	}
	ctx = objects.WithRetryLimit(ctx, DefaultTimeout)
	if !changed {
		return false, e.tenant.ensureNote(ctx, e.held, alarms)
	}
	origin := f.Base
	f, err = e.compact(ctx, f)
	if err != nil {
		return false, err
	}
	if err := e.tenant.putMarker(ctx, e.tenant.marker(e.held, origin)); err != nil {
		return false, err
	}
	return true, e.tenant.withNote(ctx, e.held, alarms, func() error {
		return e.tenant.putOnlyFile(ctx, e.held, f, e.copy.FilePath(f))
	})
}

// compact merges f with the files that a proxy would merge it with, during its upload or afterward.
func (e *Edit) compact(ctx context.Context, f catalog.File) (catalog.File, error) {
	state, err := e.copy.State()
	if err != nil {
		return f, err
	}
	now := e.tenant.store.bound.clock.Wall()
	snapshotTime, err := local.CaptureTime(ctx, e.chain[0], e.copy.Read)
	if err != nil {
		return f, err
	}
	// A snapshot that takes the place of an upload never has an exact spare, so it is no use to ask for one.
	owner := catalog.Owner{
		Epoch:         f.Version.Epoch,
		DatabaseBytes: state.DatabaseBytes(),
		SnapshotAge:   now.Sub(snapshotTime),
	}
	inputs := catalog.Compaction(append(slices.Clone(e.chain), f), owner)
	if inputs == nil {
		inputs = append(catalog.Absorbed(e.chain, f), f)
	}
	// A checkpoint may have captured f long before the command's end, which is when its changes take effect.
	captured, err := local.CaptureTime(ctx, f, e.copy.Read)
	if err != nil || (len(inputs) == 1 && now.Sub(captured) < maxCaptureAge) {
		return f, err
	}
	return e.copy.MergeAs(ctx, local.Merging{Inputs: inputs, Base: inputs[0].Base, Version: f.Version, Time: now})
}

// maxCaptureAge is an error in the time of a command's upload that is not worth writing its file again.
const maxCaptureAge = time.Second

// HasChanges reports whether [Edit.Store] would have anything to store.
func (e *Edit) HasChanges() bool { return e.copy.HasCommits() }

// Keep makes the database a kept copy, which Close does not delete, and returns the file. Only Close may follow.
func (e *Edit) Keep() (path string, err error) {
	dir, err := local.NewKeptDir(os.TempDir())
	if err != nil {
		return "", err
	}
	err = e.copy.Keep(dir) // first, because it frees space
	// The changes matter more than their label, and the next proxy that starts reports a copy without one.
	_ = e.tenant.writeLabel(dir, e.tenant.store.epoch(e.held.Epoch()))
	return dir.Path(), err
}

// Close deletes the local copy.
func (e *Edit) Close() {
	if e.copy != nil {
		_ = e.copy.Close()
	}
	_ = e.workspace.Close()
}
