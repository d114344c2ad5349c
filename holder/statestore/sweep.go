package statestore

import (
	"context"
	"fmt"
	"slices"
	"strings"
)

// GarbageCollect deletes the images that no owner will begin with: those before the newest one, and all that are
// forgotten. Call it now and then, for example after each tenth image, and once after [Open] if the state
// was forgotten. It returns the first error of the store. What it has deleted until then is gone, what is
// left can be restored as before, and the next call goes on, also that of another owner.
//
// It renews the lease first. The answer proves, whatever the clocks say, that every later owner lists
// the objects after the newest image was there. So deletions that arrive late do no harm. If the lease
// is lost, or the state was opened again ([*ConflictError]), nothing is deleted.
func (s *State) GarbageCollect(ctx context.Context) error {
	if err := s.lock(ctx); err != nil {
		return err
	}
	newest := s.newest
	s.unlock()
	if err := s.confirm(ctx); err != nil {
		return fmt.Errorf("garbage collection skipped: %w", err)
	}
	refs, err := s.list(ctx)
	if err != nil {
		return err
	}
	for _, prefix := range s.sweepable(refs, newest) {
		if err := s.objects.DeletePrefix(ctx, s.dir+prefix); err != nil {
			return err
		}
	}
	return nil
}

// sweepable returns prefixes that cover the objects that nobody needs any more, and no other, now or later.
// Needed are newest, the opening of this State, and everything after both.
func (s *State) sweepable(refs []ref, newest ref) []string {
	epoch := s.lease.Epoch()
	kept := []ref{newest, s.opening}
	needed := func(r ref) bool {
		return slices.Contains(kept, r) || s.opening.before(r) && newest.before(r)
	}
	if s.lease.ForgottenAtEpoch() >= epoch {
		next := ref{epoch: epoch + 1}
		kept = []ref{next}
		needed = func(r ref) bool { return !r.before(next) }
	}
	var prefixes []string
	for _, r := range refs {
		if !needed(r) {
			prefixes = append(prefixes, distinctPrefix(r, kept))
		}
	}
	slices.Sort(prefixes)
	return slices.Compact(prefixes)
}

// distinctPrefix returns the shortest prefix of r's name with which none of the others begins. Names with a
// common prefix are next to each other in their order, so it covers nothing beyond the others either.
func distinctPrefix(r ref, others []ref) string {
	name := r.String()
	shared := func(prefix string) bool {
		return slices.ContainsFunc(others, func(o ref) bool { return strings.HasPrefix(o.String(), prefix) })
	}
	n := 1
	for shared(name[:n]) {
		n++
	}
	return name[:n]
}
