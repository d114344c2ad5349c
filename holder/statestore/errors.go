package statestore

import (
	"errors"
	"fmt"
)

// ErrForgotten says that the state of the key was forgotten under this very lease. What is published
// under it is forgotten too: release the lease, and acquire the key again.
var ErrForgotten = errors.New("the state was forgotten under this lease: release it, and acquire the key again")

// SupersededError says that the store has objects of another owner, at the lease's epoch or a later one.
// A newer owner has the key: stop. Or the objects are those of another cluster, or of one that was founded
// anew without its backup: then use another folder or bucket.
type SupersededError struct {
	Key          string
	Epoch, Newer uint64
}

func (e *SupersededError) Error() string {
	return fmt.Sprintf("the state of %q was already opened at epoch %d, and this lease has epoch %d: stop; if the key has no other owner, the state belongs to another cluster", e.Key, e.Newer, e.Epoch)
}

// CorruptError says that an object is not as it was put, or is missing. Nothing was restored: put the
// object back from a copy of the store. To begin without the state, forget it ([holder.Lease.Forget]).
type CorruptError struct {
	Object  string // its name
	Problem string // what is wrong with it
}

func (e *CorruptError) Error() string {
	return fmt.Sprintf("object %s is corrupt: %s: restore it from a backup, or forget the key's state", e.Object, e.Problem)
}

// ConflictError says that the state was opened again under the same lease, as by a later run of a function.
// This [State] has ended.
type ConflictError struct {
	// Generation is that of this State, and Newer that of the lease: see [holder.Lease.Generation].
	Generation, Newer uint64
}

func (e *ConflictError) Error() string {
	return fmt.Sprintf("the state was opened again under the same lease (generation %d replaces %d): stop, or open it again", e.Newer, e.Generation)
}

// Outcome says what became of an image that is not certainly published.
type Outcome string

// The outcomes, apart from success.
const (
	// NotPublished: nobody will ever restore the image.
	NotPublished Outcome = "not published"
	// LeaseEnded: the store has the image, but it was there too late to be sure that a newer owner
	// begins with it. Stop, and acquire the key again.
	LeaseEnded Outcome = "published, but the lease ended meanwhile"
	// Unknown: the store has not said whether it has the image. As long as the lease is held, another
	// call settles it: it publishes an image that comes after this one. With a [*ConflictError], the
	// state was opened again during the upload, and that Open may have restored the image.
	Unknown Outcome = "outcome unknown"
)

// PublishError says why an image cannot be relied on.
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
