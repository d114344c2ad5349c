package service

import (
	"context"
	"crypto/sha256"
	"fmt"
	"path/filepath"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/statestore"
)

// tenant is a database that this replica serves while it holds the lease.
type tenant struct {
	lease *holder.Lease

	// sem guards the fields below. Unlike with a mutex, a request can stop waiting for it.
	sem   chan struct{}
	state *statestore.State
	db    *database
	// dirty means that the database has writes that may not be in the bucket.
	dirty       bool
	checkpoints int
}

// gcEvery is the number of checkpoints between garbage collections.
const gcEvery = 20

// do calls use() with exclusive access to the database. It returns nil once everything that use() has read or written
// is in the bucket, and the lease is still held. Only then is it safe to respond. After an error, the outcome of any
// write is unknown.
func (t *tenant) do(ctx context.Context, use func(db *database, epoch uint64) (wrote bool, err error)) error {
	select {
	case t.sem <- struct{}{}:
		defer func() { <-t.sem }()
	case <-ctx.Done():
		return ctx.Err()
	}

	if err := t.lease.Check(); err != nil {
		return err
	}
	wrote, err := use(t.db, t.lease.Epoch())
	if wrote {
		t.dirty = true
	}
	if err != nil {
		return err
	}

	if err := t.publish(ctx); err != nil {
		return err
	}
	return t.lease.Check()
}

// publish uploads a checkpoint, a copy of the database, if that has changed.
func (t *tenant) publish(ctx context.Context) error {
	if !t.dirty {
		return nil
	}
	checkpoint, err := t.db.checkpoint()
	if err != nil {
		return err
	}
	if err := t.state.Publish(ctx, checkpoint); err != nil {
		return err
	}

	t.dirty = false
	t.checkpoints++
	if t.checkpoints%gcEvery == 0 {
		_ = t.state.GarbageCollect(ctx) // the next collection retries
	}
	return nil
}

// startTenant restores the latest checkpoint when this replica becomes the owner.
func (c Config) startTenant(ctx context.Context, l *holder.Lease, t *tenant) error {
	state, checkpoint, err := statestore.Open(ctx, c.Bucket, l)
	if err != nil {
		return err
	}
	*t = tenant{lease: l, state: state, sem: make(chan struct{}, 1)}

	// A key can contain characters that a file name cannot, so name the directory after its hash.
	hash := sha256.Sum256([]byte(l.Key()))
	dir := filepath.Join(c.Dir, fmt.Sprintf("%x", hash))
	t.db, err = openDatabase(ctx, dir, checkpoint)
	return err
}

// stopTenant runs after the last request of an epoch.
func stopTenant(ctx context.Context, _ *holder.Lease, t *tenant) error {
	_ = t.publish(ctx) // unpublished writes were never acknowledged
	return t.db.Close()
}
