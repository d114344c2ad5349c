package statestore

import (
	"context"
	"errors"
)

// ObjectStore stores immutable, named objects of up to a few hundred megabytes.
//
// A name has at most 250 bytes and consists of slash-separated segments. Each segment has 1 to 200
// characters from a-z, 0-9, '-', '_' and '.', and does not begin with '.'. No name is a parent
// directory of another. A store may reject other names.
//
// Implementations must be safe for concurrent use, including by several processes, and return
// promptly when ctx ends. They may retry internally. They must not modify or retain the caller's
// slices.
//
// Errors wrap [ErrExists], [ErrNotFound], [ErrUnavailable] or [ErrOutcomeUnknown]. Any other error
// is treated as an unknown outcome.
type ObjectStore interface {
	// PutIfAbsent stores an object unless the name exists. At most one put of a name succeeds, even
	// under concurrency, and its object is never replaced.
	//
	// On success, the object is durable and visible to every later Get and List from any client. A
	// partial object is never visible, even after a crash.
	//
	// It returns ErrExists if the name exists, possibly from an internal retry of this call;
	// ErrUnavailable if the object was not stored and never will be; and ErrOutcomeUnknown if it
	// may exist or appear later.
	PutIfAbsent(ctx context.Context, name string, object []byte) error

	// Get returns a complete object, which must be durable. It fails with ErrNotFound or
	// ErrUnavailable.
	Get(ctx context.Context, name string) ([]byte, error)

	// List returns the names with the given bytewise prefix, in any order. An object that exists
	// throughout the call is listed exactly once; one that is created or deleted during it may be
	// missing. It fails with ErrUnavailable, and never returns a partial listing.
	List(ctx context.Context, prefix string) ([]string, error)

	// DeletePrefix deletes the objects whose names equal or begin with prefix, in any order and not
	// atomically. On success, all that existed before the call are durably deleted; those created
	// during it may remain. It succeeds if nothing matches.
	//
	// After ErrUnavailable or ErrOutcomeUnknown, any of the objects may have been deleted, and it
	// is safe to retry.
	DeletePrefix(ctx context.Context, prefix string) error
}

// Errors returned by an [ObjectStore].
var (
	// ErrExists means that the object already exists.
	ErrExists = errors.New("object already exists")
	// ErrNotFound means that the object does not exist.
	ErrNotFound = errors.New("object not found")
	// ErrUnavailable means that the request failed and nothing was stored.
	ErrUnavailable = errors.New("object store unavailable; nothing was stored, retry later")
	// ErrOutcomeUnknown means that the store did not respond and may have applied the request.
	ErrOutcomeUnknown = errors.New("no response from object store; outcome unknown, retry")
)
