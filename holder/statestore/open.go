package statestore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/leasenode/leasenode/holder"
)

// Open returns the newest image of l's key, and the [State] that publishes the next ones. The image is
// nil if there is none: because nobody has published any, or because the state is forgotten.
//
// Call it once a lease is acquired, and before anything is done under it. It renews the lease once, so that
// a clock that was paused does not matter.
//
// Called again under the same lease, as by a function that [holder.WithReacquire] runs again, it returns
// what was published last. A lease has one State at a time, even across object stores: Open ends the
// previous one before it reads the store, and so even if it then fails. The previous State, or an Open
// that is still in progress, fails with a [*ConflictError].
//
// Errors wrap a [*lease.FencedError] or a [*lease.LostError] if the lease is not held; a
// [*SupersededError] if there is a newer owner; [ErrForgotten]; a [*CorruptError]; [ErrUnavailable] or
// [ErrOutcomeUnknown] if the object store does not answer, and [lease.ErrUnavailable] or
// [lease.ErrOutcomeUnknown] if the cluster does not. After these four, call it again.
func Open(ctx context.Context, objects ObjectStore, l *holder.Lease) (*State, []byte, error) {
	s := &State{objects: objects, lease: l, dir: folderOf(l.Key()) + "/", turn: make(chan struct{}, 1)}
	image, err := s.open(ctx)
	if err != nil {
		return nil, nil, fmt.Errorf("open the state of %q at epoch %d: %w", l.Key(), l.Epoch(), err)
	}
	return s, image, nil
}

func (s *State) open(ctx context.Context) ([]byte, error) {
	if err := s.usable(); err != nil {
		return nil, err
	}
	// From here on, older States acknowledge nothing and start no sweep. The newest object that they have
	// confirmed therefore exists throughout the listing, which need not be atomic.
	s.opening = ref{epoch: s.lease.Epoch(), generation: s.lease.NextGeneration()}
	latest, err := s.latest(ctx)
	if err != nil {
		return nil, err
	}
	from, image, err := s.resolve(ctx, latest)
	if _, corrupt := errors.AsType[*CorruptError](err); corrupt {
		err = cmp.Or(s.confirm(ctx), err) // a successor may have swept the object
	}
	if err != nil {
		return nil, err
	}
	h := s.heading()
	if from != none {
		h.From = from.String()
	}
	s.newest, s.last = from, s.opening
	if _, err := s.put(ctx, h, nil); err != nil {
		return nil, err
	}
	return image, s.confirm(ctx)
}

// confirm proves, regardless of clocks, that no successor had started when it was called: neither a
// later owner nor a later Open. Every successor therefore lists what this State has put so far.
func (s *State) confirm(ctx context.Context) error {
	if err := s.lease.Renew(ctx); err != nil {
		return err
	}
	return s.current()
}

// latest returns the last object that is not forgotten, or none. It must precede this State's opening.
func (s *State) latest(ctx context.Context) (ref, error) {
	refs, err := s.list(ctx)
	if err := cmp.Or(err, s.current()); err != nil {
		return none, err
	}
	latest := none
	for _, r := range refs {
		if r.epoch > s.lease.ForgottenAtEpoch() && latest.before(r) {
			latest = r
		}
	}
	if !latest.before(s.opening) {
		return none, &SupersededError{Key: s.lease.Key(), Epoch: s.lease.Epoch(), Newer: latest.epoch}
	}
	return latest, nil
}

// resolve returns the image to restore: latest itself, or the one that it names if it is an opening.
func (s *State) resolve(ctx context.Context, latest ref) (ref, []byte, error) {
	if latest == none {
		return none, nil, nil
	}
	h, image, err := s.get(ctx, latest)
	if err != nil || latest.number > 0 {
		return latest, image, err
	}
	if h.From == "" {
		return none, nil, nil
	}
	from, ok := parseRef(h.From)
	if !ok {
		return none, nil, &CorruptError{Object: s.name(latest), Problem: fmt.Sprintf("it refers to the invalid checkpoint %.80q", h.From)}
	}
	_, image, err = s.get(ctx, from)
	return from, image, err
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
		if refs[i], ok = parseRef(strings.TrimPrefix(name, s.dir)); !ok {
			return nil, &CorruptError{Object: name, Problem: "its name is malformed"}
		}
	}
	return refs, nil
}

// get returns an object that a listing or an opening has named.
func (s *State) get(ctx context.Context, r ref) (heading, []byte, error) {
	name := s.name(r)
	object, err := s.objects.Get(ctx, name)
	if errors.Is(err, ErrNotFound) {
		return heading{}, nil, &CorruptError{Object: name, Problem: "it is missing"}
	}
	if err != nil {
		return heading{}, nil, err
	}
	h, image, err := decode(object)
	if err == nil && h.Key != s.lease.Key() {
		err = fmt.Errorf("it belongs to key %q", h.Key)
	}
	if err != nil {
		return heading{}, nil, &CorruptError{Object: name, Problem: err.Error()}
	}
	return h, image, nil
}
