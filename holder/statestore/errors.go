package statestore

import (
	"errors"
	"fmt"
)

// ErrForgotten means that the state was forgotten under the current lease, which also erases
// anything published under it later. Release the lease and acquire the key again.
var ErrForgotten = errors.New("the state was forgotten under this lease: release it, and acquire the key again")

// SupersededError reports that the store has objects from another owner at the same or a higher
// epoch. Normally the key has a newer owner, and you must stop. If the objects come from another
// cluster, or the cluster was bootstrapped again without a restore, use a different directory or
// bucket.
type SupersededError struct {
	Key          string
	Epoch, Newer uint64
}

func (e *SupersededError) Error() string {
	return fmt.Sprintf("the state of %q was already opened at epoch %d, and this lease has epoch %d: stop; "+
		"if the key has no other owner, the state belongs to another cluster",
		e.Key, e.Newer, e.Epoch)
}

// CorruptError reports a corrupt or missing object. Nothing was restored. Recover the object from a
// backup, or call [holder.Lease.Forget] to start without the state.
type CorruptError struct {
	Object  string // its name
	Problem string // what is wrong with it
}

func (e *CorruptError) Error() string {
	return fmt.Sprintf("object %s is corrupt: %s: restore it from a backup, or forget the key's state",
		e.Object, e.Problem)
}

// ConflictError reports that a [State] is no longer valid, because [Open] was called again with the
// same lease.
type ConflictError struct {
	// Generation is the State's generation, and Newer the lease's; see [holder.Lease.Generation].
	Generation, Newer uint64
}

func (e *ConflictError) Error() string {
	return fmt.Sprintf("the state was opened again under the same lease (generation %d replaces %d): "+
		"stop, or open it again",
		e.Newer, e.Generation)
}

// Outcome describes what is known about a checkpoint after [State.Publish] fails.
type Outcome string

// Outcomes of a failed publish.
const (
	// NotPublished means that the checkpoint will never be restored.
	NotPublished Outcome = "not published"
	// LeaseEnded means that the checkpoint was stored, but too late to guarantee that the next
	// owner restores it. Stop, and acquire the key again.
	LeaseEnded Outcome = "published, but the lease ended meanwhile"
	// Unknown means that the checkpoint may or may not be stored. While the lease is held, publish
	// again to supersede it. With a [*ConflictError], the state was reopened during the upload, and
	// that Open may have restored the checkpoint.
	Unknown Outcome = "outcome unknown"
)

// PublishError is the error returned by [State.Publish].
type PublishError struct {
	Outcome Outcome
	Key     string
	Epoch   uint64
	Err     error
}

func (e *PublishError) Error() string {
	return fmt.Sprintf("the state of %q at epoch %d: %s: %v", e.Key, e.Epoch, e.Outcome, e.Err)
}

func (e *PublishError) Unwrap() error { return e.Err }
