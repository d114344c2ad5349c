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
	marker  ref    // the open marker, with this State's epoch and generation

	sem chan struct{} // cancelable mutex for the fields below
	// newest is the newest checkpoint known to be stored, or none.
	newest ref
	// last names the latest upload. Invariant: a name is never reused, whatever the outcome, so it
	// is harmless that garbage collection frees names.
	last ref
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

	if err := cmp.Or(s.usable(), s.current()); err != nil {
		return reject(NotPublished, err)
	}
	s.last.number++
	if outcome, err := s.put(ctx, s.header(), checkpoint); err != nil {
		return reject(outcome, err)
	}

	s.newest = s.last
	// The generation is read last: an Open before the state was forgotten may have restored the checkpoint.
	err := s.usable()
	conflict := s.current()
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

// put stores an object under s.last, and retries while the outcome is unknown.
func (s *State) put(ctx context.Context, h header, checkpoint []byte) (Outcome, error) {
	object, err := encode(h, checkpoint)
	if err != nil {
		return NotPublished, err
	}
	name := s.name(s.last)
	outcome := NotPublished
	for range putAttempts {
		err = s.objects.PutIfAbsent(ctx, name, object)
		switch {
		case err == nil:
			return "", nil
		case errors.Is(err, ErrUnavailable):
			return outcome, err
		}

		outcome = Unknown // also after ErrExists: the store may have retried
		if !errors.Is(err, ErrExists) {
			continue
		}
		found, getErr := s.objects.Get(ctx, name)
		switch {
		case errors.Is(getErr, ErrNotFound):
			err = fmt.Errorf("%s existed and is now missing: %w", name, ErrOutcomeUnknown)
		case getErr != nil:
			return outcome, getErr
		case bytes.Equal(found, object):
			return "", nil
		default:
			return outcome, &SupersededError{Key: s.lease.Key(), Epoch: s.last.epoch, Newer: s.last.epoch}
		}
	}
	return outcome, err
}

func (s *State) header() header {
	return header{Key: s.lease.Key(), Owner: s.lease.Owner(), Attempt: rand.Text()}
}

// current returns a [*ConflictError] if the state has been opened again under the same lease.
func (s *State) current() error {
	if newer := s.lease.Generation(); newer != s.marker.generation {
		return &ConflictError{Generation: s.marker.generation, Newer: newer}
	}
	return nil
}

func (s *State) name(r ref) string { return s.dir + r.String() }

// usable returns nil while the owner may act for the state.
func (s *State) usable() error {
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
