package statestore

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/leasenode/leasenode/holder"
)

// This file restores the state of a key for a new owner. The key's objects are named EPOCH/GENERATION/NUMBER, such as
// 4/1/0, and sort in that order. A [ref] is such a name, and the ref "none" stands for no object.
//
//	EPOCH       the epoch of the owner that has stored the object
//	GENERATION  counts that owner's calls of Open
//	NUMBER      0 for the "open marker" that Open stores, and 1, 2, ... for the checkpoints that follow it
//
// A "successor" of a State is a later owner, or a later Open under the same lease.

// Open returns a [State] for publishing checkpoints of l's key, and the newest checkpoint. The
// checkpoint is nil if none was published, or if [holder.Lease.Forget] has declared the state erased.
//
// Call it after acquiring the lease and before doing any work. It renews the lease once, so that
// its result is correct even after an undetected clock pause.
//
// You can call it again with the same lease, as when [holder.WithReacquire] restarts the work. A
// lease has one State at a time, even across object stores. Open invalidates the previous State
// before it reads the store, even if it then fails; that State, or an Open still in progress,
// returns a [*ConflictError].
//
// Errors:
//
//   - [*lease.FencedError] or [*lease.LostError]: the lease is not held.
//   - [*SupersededError]: the key has a newer owner.
//   - [ErrUnavailable] or [ErrOutcomeUnknown]: the object store failed; retry.
//   - [lease.ErrUnavailable] or [lease.ErrOutcomeUnknown]: the cluster did not respond; retry.
//   - [errors.ErrUnsupported]: a newer version of this package wrote the state.
//   - [ErrForgotten] and [*CorruptError].
func Open(ctx context.Context, objects ObjectStore, l *holder.Lease) (*State, []byte, error) {
	s := &State{objects: objects, lease: l, dir: keyDir(l.Key()) + "/", sem: make(chan struct{}, 1)}
	checkpoint, err := s.open(ctx)
	if err != nil {
		return nil, nil, fmt.Errorf("open the state of %q at epoch %d: %w", l.Key(), l.Epoch(), err)
	}
	return s, checkpoint, nil
}

// open finds the checkpoint to restore, and stores an open marker: an object that names that checkpoint.
// The marker sorts after all that former owners can still upload, so their late uploads are never restored.
//
// For example, the owner at epoch 4 restores checkpoint 3/1/5, and stores the marker 4/1/0. A delayed upload
// 3/1/6 then arrives. The next owner looks only at the last object, the marker, and so also restores 3/1/5.
func (s *State) open(ctx context.Context) ([]byte, error) {
	if err := s.checkLease(); err != nil {
		return nil, err
	}
	// Start the new generation before listing. From here on, an older State of this lease can neither publish
	// successfully nor start a garbage collection. Otherwise it could replace its newest checkpoint during the
	// listing, which is not atomic, and the listing could miss both the old and the new one.
	generation := s.lease.NextGeneration()
	s.marker = ref{epoch: s.lease.Epoch(), generation: generation}
	last, err := s.lastObject(ctx)
	if err != nil {
		return nil, err
	}

	restored, checkpoint, err := s.readCheckpoint(ctx, last)
	if _, corrupt := errors.AsType[*CorruptError](err); corrupt {
		// A missing object counts as corrupt, but a successor may have garbage-collected it. If there is a
		// successor, report that instead.
		if err := s.confirmNoSuccessor(ctx); err != nil {
			return nil, err
		}
	}
	if err != nil {
		return nil, err
	}

	if err := s.storeMarker(ctx, restored); err != nil {
		return nil, err
	}
	return checkpoint, s.confirmNoSuccessor(ctx)
}

// storeMarker stores the open marker: a header that names the restored checkpoint, without any data.
func (s *State) storeMarker(ctx context.Context, restored ref) error {
	h := s.header()
	if restored != none {
		h.From = restored.String()
	}
	s.newest = restored
	s.lastUpload = s.marker // Publish numbers its uploads on from here
	_, err := s.put(ctx, s.marker, h, nil)
	return err
}

// confirmNoSuccessor returns nil if no successor had started when it was called. Every successor will then find what
// this State has stored so far. It renews the lease instead of checking it locally, so it does not depend on clocks.
func (s *State) confirmNoSuccessor(ctx context.Context) error {
	if err := s.lease.Renew(ctx); err != nil {
		return err
	}
	return s.checkGeneration()
}

// lastObject returns the key's last object, or none. It ignores the epochs that [holder.Lease.Forget] has declared
// erased.
//
// That object must sort before s.marker, which this State is about to store. Otherwise a successor has written it, and
// the error is a [*SupersededError].
func (s *State) lastObject(ctx context.Context) (ref, error) {
	refs, err := s.list(ctx)
	if err != nil {
		return none, err
	}
	if err := s.checkGeneration(); err != nil {
		return none, err
	}

	last := none
	for _, r := range refs {
		if r.epoch > s.lease.ForgottenAtEpoch() && last.before(r) {
			last = r
		}
	}

	if !last.before(s.marker) {
		return none, &SupersededError{Key: s.lease.Key(), Epoch: s.lease.Epoch(), Newer: last.epoch}
	}
	return last, nil
}

// readCheckpoint returns the name and the data of the checkpoint to restore. That is the last object itself or, if
// that is an open marker, the checkpoint that it names.
func (s *State) readCheckpoint(ctx context.Context, last ref) (ref, []byte, error) {
	if last == none {
		return none, nil, nil
	}
	h, checkpoint, err := s.get(ctx, last)
	if err != nil {
		return last, checkpoint, err
	}
	isCheckpoint := last.number > 0
	if isCheckpoint {
		return last, checkpoint, nil
	}
	if h.From == "" { // the marker's writer started without a checkpoint
		return none, nil, nil
	}

	from, ok := parseRef(h.From)
	if !ok {
		return none, nil, &CorruptError{
			Object:  s.name(last),
			Problem: fmt.Sprintf("it refers to the invalid checkpoint %.80q", h.From),
		}
	}
	_, checkpoint, err = s.get(ctx, from)
	return from, checkpoint, err
}

// list returns all objects of the key.
func (s *State) list(ctx context.Context) ([]ref, error) {
	names, err := s.objects.List(ctx, s.dir)
	if err != nil {
		return nil, err
	}
	refs := make([]ref, len(names))
	for i, name := range names {
		var ok bool
		refs[i], ok = parseRef(strings.TrimPrefix(name, s.dir))
		if !ok {
			return nil, &CorruptError{Object: name, Problem: "its name is malformed"}
		}
	}
	return refs, nil
}

// get reads an object that a listing or an open marker refers to.
func (s *State) get(ctx context.Context, r ref) (header, []byte, error) {
	name := s.name(r)
	object, err := s.objects.Get(ctx, name)
	if errors.Is(err, ErrNotFound) {
		return header{}, nil, &CorruptError{Object: name, Problem: "it is missing"}
	}
	if err != nil {
		return header{}, nil, err
	}

	h, checkpoint, err := decode(object)
	if errors.Is(err, errors.ErrUnsupported) {
		return header{}, nil, fmt.Errorf("read object %s: %w", name, err)
	}
	if err == nil && h.Key != s.lease.Key() {
		err = fmt.Errorf("it belongs to key %q", h.Key)
	}
	if err != nil {
		return header{}, nil, &CorruptError{Object: name, Problem: err.Error()}
	}
	return h, checkpoint, nil
}
