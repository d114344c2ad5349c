package service

import (
	"context"
	"errors"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/statestore"
	"github.com/leasenode/leasenode/lease"
)

// Place says where a tenant is: the key of its lease, and the folder for its database on this machine.
type Place struct{ Key, Dir string }

// tenant is a database that this replica has while it holds the lease.
type tenant struct {
	Place
	holder *holder.Holder
	bucket statestore.ObjectStore

	turn  chan struct{} // has a value while a request uses what follows
	lease *holder.Lease
	state *statestore.State
	db    *database
	// unshipped says that the database has writes that the bucket may not have.
	unshipped bool
	images    int
}

// sweepEvery is after how many images the old ones are deleted.
const sweepEvery = 20

// do runs use on the database. It returns nil once the bucket has all that use can have seen or written,
// under a lease that is still held: only then may anybody be told of it. After an error the writes of use
// may be done or not.
func (t *tenant) do(ctx context.Context, use func(db *database, epoch uint64) (wrote bool, err error)) error {
	select {
	case t.turn <- struct{}{}:
		defer func() { <-t.turn }()
	case <-ctx.Done():
		return ctx.Err()
	}
	if err := t.own(ctx); err != nil {
		return err
	}
	wrote, err := use(t.db, t.lease.Epoch())
	t.unshipped = t.unshipped || wrote
	if err != nil {
		return err
	}
	if err := t.ship(ctx); err != nil {
		return err
	}
	return t.lease.Check()
}

// own returns nil if this replica owns the tenant. If nobody does, it becomes the owner, and begins with the
// newest image in the bucket.
func (t *tenant) own(ctx context.Context) error {
	if t.lease != nil {
		err := t.lease.Check()
		if fenced, _ := errors.AsType[*lease.FencedError](err); fenced == nil || fenced.Reason == lease.ReasonExpiredLocally {
			return err // a lease that has expired locally comes back if nobody else gets it
		}
		t.leave(ctx)
	}
	l, err := t.holder.Acquire(ctx, t.Key)
	if err != nil {
		return err
	}
	state, image, err := statestore.Open(ctx, t.bucket, l)
	if err == nil {
		t.db, err = openDatabase(ctx, t.Dir, image)
	}
	t.lease, t.state, t.unshipped = l, state, false
	if err != nil {
		t.leave(ctx)
	}
	return err
}

// ship publishes the database, if it has changed.
func (t *tenant) ship(ctx context.Context) error {
	if !t.unshipped {
		return nil
	}
	image, err := t.db.image()
	if err != nil {
		return err
	}
	if err := t.state.Publish(ctx, image); err != nil {
		return err
	}
	t.unshipped = false
	if t.images++; t.images%sweepEvery == 0 {
		_ = t.state.GarbageCollect(ctx) // the next one deletes what this one leaves
	}
	return nil
}

// leave closes the database and gives the lease back.
func (t *tenant) leave(ctx context.Context) {
	if t.db != nil {
		_ = t.db.Close() // the bucket has what counts
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
	defer cancel()
	_ = t.lease.Release(ctx) // else it expires
	t.lease, t.state, t.db = nil, nil, nil
}

// close is for the end of the replica, when there are no more requests. The lease is given back later, together
// with all others.
func (t *tenant) close(ctx context.Context) error {
	if t.lease == nil {
		return nil
	}
	_ = t.ship(ctx) // what is left to ship was not acknowledged
	return t.db.Close()
}
