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
// It renews the lease first. Success proves that no later owner has started yet, so each will find the newest
// checkpoint, and need no older one. A deletion is therefore harmless even if it is delayed until the key has a
// new owner. If the lease is lost or the state was reopened ([*ConflictError]), it deletes nothing.
func (s *State) GarbageCollect(ctx context.Context) error {
	if err := s.lock(ctx); err != nil {
		return err
	}
	newest := s.newest
	s.unlock()
	if err := s.confirmNoSuccessor(ctx); err != nil { // renews the lease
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

// garbagePrefixes returns the name prefixes to delete. refs are the key's objects, each identified and ordered
// by epoch/generation/number. newest is the newest checkpoint, which is a previous owner's if this State has
// published none.
//
// Each [Open] begins a generation, and stores a "marker" as its object number 0. The needed objects are newest, this
// State's marker, and everything that sorts after both, including objects that do not exist yet. For example:
//
//	3/1/0  a previous owner's marker  garbage
//	3/1/1  its checkpoint             garbage
//	4/1/0  s.marker                   needed
//	4/1/1  an older checkpoint        garbage
//	4/1/2  newest                     needed
func (s *State) garbagePrefixes(refs []ref, newest ref) []string {
	epoch := s.lease.Epoch()
	if s.lease.ForgottenAtEpoch() >= epoch {
		// Lease.Forget has erased the state up to this epoch, so only the objects of later owners are needed.
		nextEpoch := ref{epoch: epoch + 1} // not a real object, but the boundary at which their names begin
		isErased := func(r ref) bool { return r.before(nextEpoch) }
		return prefixesOf(refs, isErased, []ref{nextEpoch})
	}

	kept := []ref{newest, s.marker}
	isGarbage := func(r ref) bool {
		followsBoth := s.marker.before(r) && newest.before(r)
		return !followsBoth && !slices.Contains(kept, r)
	}
	return prefixesOf(refs, isGarbage, kept)
}

// prefixesOf returns name prefixes that cover the garbage among refs, and match none of kept.
func prefixesOf(refs []ref, isGarbage func(ref) bool, kept []ref) []string {
	var prefixes []string
	for _, r := range refs {
		if isGarbage(r) {
			prefixes = append(prefixes, distinctPrefix(r, kept))
		}
	}
	slices.Sort(prefixes)
	return slices.Compact(prefixes)
}

// distinctPrefix returns the shortest prefix of r's name that matches none of kept, so that one deletion
// covers many objects. In the example above, that is "3" for both objects of epoch 3.
//
// The prefix cannot match a future object. Names with a common prefix sort together, so a prefix that matched
// both r and a future name would also match the kept name that lies between them.
func distinctPrefix(r ref, kept []ref) string {
	name := r.String()
	matchesKept := func(prefix string) bool {
		return slices.ContainsFunc(kept, func(k ref) bool { return strings.HasPrefix(k.String(), prefix) })
	}
	n := 1
	for matchesKept(name[:n]) {
		n++
	}
	return name[:n]
}
