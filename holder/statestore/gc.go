package statestore

import (
	"context"
	"fmt"
	"slices"
	"strings"
)

// GarbageCollect deletes checkpoints that can no longer be restored: those older than the newest,
// and all forgotten ones. Call it periodically, for example after every tenth checkpoint, and after
// [Open] if the state was forgotten. It stops at the first error. The state remains restorable, and
// a later call by any owner finishes the job.
//
// It renews the lease first, which proves regardless of clocks that every later owner sees the
// newest checkpoint. Delayed deletions are therefore harmless. If the lease is lost or the state
// was reopened ([*ConflictError]), it deletes nothing.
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
	for _, prefix := range s.garbagePrefixes(refs, newest) {
		if err := s.objects.DeletePrefix(ctx, s.dir+prefix); err != nil {
			return err
		}
	}
	return nil
}

// garbagePrefixes returns prefixes that cover all unneeded objects and no needed one, present or
// future. The needed objects are newest, this State's open marker, and everything after both.
func (s *State) garbagePrefixes(refs []ref, newest ref) []string {
	epoch := s.lease.Epoch()
	kept := []ref{newest, s.marker}
	needed := func(r ref) bool {
		return slices.Contains(kept, r) || (s.marker.before(r) && newest.before(r))
	}
	if s.lease.ForgottenAtEpoch() >= epoch {
		// This epoch is forgotten too, so only the objects of later owners are needed.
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

// distinctPrefix returns the shortest prefix of r's name that matches none of others. Names with a
// common prefix sort together, so it matches nothing beyond them either.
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
