package statestore

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"

	"github.com/leasenode/leasenode/holder"
)

// State publishes checkpoints of a key under one lease. Create it with [Open]. It is safe for
// concurrent use.
//
// A State becomes unusable when its lease ends, and in two more cases. [holder.Lease.Forget] declares the state of the
// lease's epoch erased. And another Open under the same lease supersedes the State, by incrementing the lease's
// generation.
type State struct {
	objects ObjectStore
	lease   *holder.Lease
	dir     string // prefix of all object names
	marker  ref    // the epoch and generation of this State, which also name the object that Open stored

	sem chan struct{} // cancelable mutex for the fields below
	// newest is the newest checkpoint known to be stored, or none.
	newest ref
	// lastUpload names the latest upload, whether or not it succeeded. Each upload takes the next number, so a
	// delayed upload can never collide with a later one.
	lastUpload ref
}

// Publish stores a checkpoint of the complete state. If it returns nil, later owners restore this
// checkpoint or a newer one; acknowledge changes to your clients only then. Otherwise it returns a
// [*PublishError] whose Outcome describes what is known.
//
// The lease is checked before and after the upload. Concurrent calls are serialized in no
// particular order. If ctx ends during the upload, the outcome is [Unknown]. Pass
// [holder.Lease.Context] to cancel the upload when the lease ends.
func (s *State) Publish(ctx context.Context, checkpoint []byte) error {
	if err := s.lock(ctx); err != nil {
		return s.publishError(NotPublished, err)
	}
	defer s.unlock()

	if err := cmp.Or(s.checkLease(), s.checkGeneration()); err != nil {
		return s.publishError(NotPublished, err)
	}
	s.lastUpload.number++
	maybeStored, err := s.put(ctx, s.lastUpload, s.header(), checkpoint)
	if err != nil {
		if maybeStored {
			return s.publishError(Unknown, err)
		}
		return s.publishError(NotPublished, err)
	}

	s.newest = s.lastUpload
	return s.checkAfterUpload()
}

// checkAfterUpload returns a [*PublishError] if a new owner or another Open may have started during the upload, and
// missed the checkpoint.
func (s *State) checkAfterUpload() error {
	leaseErr := s.checkLease()

	// A conflict takes precedence over leaseErr. Suppose that:
	//
	//  1. Another Open restores this checkpoint.
	//  2. Forget is called, so leaseErr is ErrForgotten.
	//
	// The outcome NotPublished would wrongly promise that nobody ever restores the checkpoint. The generation is read
	// after the lease, so if leaseErr shows step 2, the generation shows step 1.
	if conflict := s.checkGeneration(); conflict != nil {
		return s.publishError(Unknown, conflict)
	}
	if errors.Is(leaseErr, ErrForgotten) {
		return s.publishError(NotPublished, leaseErr)
	}
	if leaseErr != nil {
		return s.publishError(LeaseEnded, leaseErr)
	}
	return nil
}

func (s *State) publishError(outcome Outcome, err error) error {
	return &PublishError{Outcome: outcome, Key: s.lease.Key(), Epoch: s.lease.Epoch(), Err: err}
}

// putAttempts limits how often one object is sent to the store.
const putAttempts = 3

// put stores an object named r, and retries while the outcome is unknown. maybeStored is false only if no attempt can
// have stored it.
func (s *State) put(ctx context.Context, r ref, h header, checkpoint []byte) (maybeStored bool, err error) {
	object, err := encode(h, checkpoint)
	if err != nil {
		return false, err
	}
	name := s.name(r)
	for range putAttempts {
		err = s.objects.PutIfAbsent(ctx, name, object)
		switch {
		case err == nil:
			return true, nil
		case errors.Is(err, ErrUnavailable):
			return maybeStored, err // this attempt stored nothing, but an earlier one may have
		}

		maybeStored = true
		if errors.Is(err, ErrExists) { // an earlier attempt of this very upload may have taken the name
			checkErr := s.checkExisting(ctx, r, object)
			vanished := errors.Is(checkErr, ErrNotFound)
			if !vanished {
				return maybeStored, checkErr
			}
			err = fmt.Errorf("%s existed and is now missing: %w", name, ErrOutcomeUnknown)
		}
	}
	return maybeStored, err
}

// checkExisting is called when the name r is already taken. It returns nil if an earlier attempt of this same upload
// has stored the object. Equal bytes prove that, because each upload's header has a random ID.
func (s *State) checkExisting(ctx context.Context, r ref, object []byte) error {
	found, err := s.objects.Get(ctx, s.name(r))
	if err != nil {
		return err
	}
	if !bytes.Equal(found, object) {
		return &SupersededError{Key: s.lease.Key(), Epoch: r.epoch, Newer: r.epoch}
	}
	return nil
}

func (s *State) header() header {
	return header{Key: s.lease.Key(), Owner: s.lease.Owner(), Attempt: rand.Text()}
}

// checkGeneration returns a [*ConflictError] if a later [Open] under the same lease has superseded s.
func (s *State) checkGeneration() error {
	if newer := s.lease.Generation(); newer != s.marker.generation {
		return &ConflictError{Generation: s.marker.generation, Newer: newer}
	}
	return nil
}

func (s *State) name(r ref) string { return s.dir + r.String() }

// checkLease returns an error if the lease is not held, or if [holder.Lease.Forget] has erased the state of its
// epoch.
func (s *State) checkLease() error {
	if s.lease.ForgottenAtEpoch() >= s.lease.Epoch() {
		return ErrForgotten
	}
	return s.lease.Check()
}

func (s *State) lock(ctx context.Context) error {
	select {
	case s.sem <- struct{}{}:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

func (s *State) unlock() { <-s.sem }
