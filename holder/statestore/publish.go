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
type State struct {
	objects ObjectStore
	lease   *holder.Lease
	dir     string // prefix of all object names
	marker  ref    // names the object that Open stored; has this State's epoch and generation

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
	reject := func(outcome Outcome, err error) error {
		return &PublishError{Outcome: outcome, Key: s.lease.Key(), Epoch: s.lease.Epoch(), Err: err}
	}
	if err := s.lock(ctx); err != nil {
		return reject(NotPublished, err)
	}
	defer s.unlock()

	if err := cmp.Or(s.checkLease(), s.checkGeneration()); err != nil {
		return reject(NotPublished, err)
	}
	s.lastUpload.number++
	if outcome, err := s.put(ctx, s.header(), checkpoint); err != nil {
		return reject(outcome, err)
	}

	s.newest = s.lastUpload

	// The checkpoint is stored, but a new owner or another Open may have started during the upload, and missed it.
	// So check again.
	//
	// Check the generation last. Suppose that another Open restores this checkpoint, and [holder.Lease.Forget] then
	// erases the state. ErrForgotten alone would yield NotPublished, which wrongly promises that nobody ever restores
	// the checkpoint. A generation that is read after the lease is sure to reveal that Open.
	err := s.checkLease()
	conflict := s.checkGeneration()
	switch {
	case conflict != nil:
		return reject(Unknown, conflict)
	case errors.Is(err, ErrForgotten):
		return reject(NotPublished, err)
	case err != nil:
		return reject(LeaseEnded, err)
	}
	return nil
}

// putAttempts limits how often one object is sent to the store.
const putAttempts = 3

// put stores an object under the name s.lastUpload, and retries while the outcome is unknown. The Outcome
// describes a failure, and is empty on success.
func (s *State) put(ctx context.Context, h header, checkpoint []byte) (Outcome, error) {
	object, err := encode(h, checkpoint)
	if err != nil {
		return NotPublished, err
	}
	name := s.name(s.lastUpload)
	outcome := NotPublished
	for range putAttempts {
		err = s.objects.PutIfAbsent(ctx, name, object)
		switch {
		case err == nil:
			return "", nil
		case errors.Is(err, ErrUnavailable):
			return outcome, err // this attempt stored nothing, but an earlier one may have
		}

		// The object may be stored now. That is so even after ErrExists, which a retry of this very upload can cause.
		outcome = Unknown
		if !errors.Is(err, ErrExists) {
			continue
		}

		// Find out whose object has the name. The header has a random ID, so equal bytes mean this upload.
		found, getErr := s.objects.Get(ctx, name)
		switch {
		case errors.Is(getErr, ErrNotFound):
			err = fmt.Errorf("%s existed and is now missing: %w", name, ErrOutcomeUnknown)
		case getErr != nil:
			return outcome, getErr
		case bytes.Equal(found, object):
			return "", nil
		default:
			return outcome, &SupersededError{Key: s.lease.Key(), Epoch: s.lastUpload.epoch, Newer: s.lastUpload.epoch}
		}
	}
	return outcome, err
}

func (s *State) header() header {
	return header{Key: s.lease.Key(), Owner: s.lease.Owner(), Attempt: rand.Text()}
}

// checkGeneration returns a [*ConflictError] if a later [Open] under the same lease has superseded s. Each Open
// increments the lease's generation.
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
