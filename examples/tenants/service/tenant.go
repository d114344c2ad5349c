package service

import (
	"context"
	"errors"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/statestore"
	"github.com/leasenode/leasenode/lease"
)

// Location is a tenant's lease key and local database directory.
type Location struct{ Key, Dir string }

// tenant is a database that this replica serves while it holds the lease.
type tenant struct {
	Location
	holder *holder.Holder
	bucket statestore.ObjectStore

	sem   chan struct{} // guards the fields below
	lease *holder.Lease
	state *statestore.State
	db    *database
	// dirty means that the database has writes that may not be in the bucket.
	dirty       bool
	checkpoints int
}

// gcEvery is the number of checkpoints between garbage collections.
const gcEvery = 20

// do runs use on the database. It returns nil once everything that use read or wrote is in the
// bucket, and the lease is still held. Only then is it safe to respond. After an error, the outcome
// of any write is unknown.
func (t *tenant) do(ctx context.Context, use func(db *database, epoch uint64) (wrote bool, err error)) error {
	select {
	case t.sem <- struct{}{}:
		defer func() { <-t.sem }()
	case <-ctx.Done():
		return ctx.Err()
	}
	if err := t.own(ctx); err != nil {
		return err
	}
	wrote, err := use(t.db, t.lease.Epoch())
	t.dirty = t.dirty || wrote
	if err != nil {
		return err
	}
	if err := t.publish(ctx); err != nil {
		return err
	}
	return t.lease.Check()
}

// own returns nil if this replica owns the tenant. If the tenant has no owner, own acquires the
// lease and restores the latest checkpoint.
func (t *tenant) own(ctx context.Context) error {
	if t.lease != nil {
		err := t.lease.Check()
		if fenced, _ := errors.AsType[*lease.FencedError](err); fenced == nil || fenced.Reason == lease.ReasonExpiredLocally {
			return err // a locally expired lease can still resume
		}
		t.leave(ctx)
	}
	l, err := t.holder.Acquire(ctx, t.Key)
	if err != nil {
		return err
	}
	state, checkpoint, err := statestore.Open(ctx, t.bucket, l)
	if err == nil {
		t.db, err = openDatabase(ctx, t.Dir, checkpoint)
	}
	t.lease, t.state, t.dirty = l, state, false
	if err != nil {
		t.leave(ctx)
	}
	return err
}

// publish uploads a checkpoint if the database has changed.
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
	if t.checkpoints++; t.checkpoints%gcEvery == 0 {
		_ = t.state.GarbageCollect(ctx) // the next collection retries
	}
	return nil
}

// leave closes the database and releases the lease.
func (t *tenant) leave(ctx context.Context) {
	if t.db != nil {
		_ = t.db.Close() // the bucket has all acknowledged writes
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
	defer cancel()
	_ = t.lease.Release(ctx) // on failure, the lease expires
	t.lease, t.state, t.db = nil, nil, nil
}

// close runs at shutdown, after requests have drained. The caller releases the lease.
func (t *tenant) close(ctx context.Context) error {
	if t.lease == nil {
		return nil
	}
	_ = t.publish(ctx) // unpublished writes were never acknowledged
	return t.db.Close()
}
