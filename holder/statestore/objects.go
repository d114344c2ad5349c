package statestore

import (
	"context"
	"errors"
)

// ObjectStore keeps objects: bytes under a name, which do not change once they are there.
//
// Names consist of parts between slashes. A part has 1 to 200 of a-z, 0-9, '-', '_' and '.', and does
// not begin with '.'; a name has 250 bytes at most. No name is the beginning of another one up to a
// slash. A store may refuse all else. Objects have up to a few hundred megabytes.
//
// Implementations are safe for concurrent use, also by several processes. They return soon after ctx
// has ended. They may retry by themselves. Slices belong to the caller: a store neither changes nor
// keeps what it was given.
//
// Errors wrap one of [ErrExists], [ErrNotFound], [ErrUnavailable] and [ErrOutcomeUnknown]. One that
// wraps none of them counts as an unknown outcome.
type ObjectStore interface {
	// PutIfAbsent puts an object if there is none of that name. Of several puts of one name, at the
	// same time or not, at most one succeeds, and what it has put is never replaced.
	//
	// After nil, the object is durable: it outlasts a crash of everything that took part. Every Get
	// and List that begins later has it, whoever asks. At no time, also after a crash in the middle,
	// does anybody see a part of it.
	//
	// Errors: ErrExists if there is an object of that name, which may be this one if the store has
	// tried more than once; ErrUnavailable if the object was certainly not put and never will be;
	// ErrOutcomeUnknown if it may be there, or may appear later.
	PutIfAbsent(ctx context.Context, name string, object []byte) error

	// Get returns an object, whole, and durable as after a put. Errors: ErrNotFound if there is none
	// of that name; ErrUnavailable.
	Get(ctx context.Context, name string) ([]byte, error)

	// List returns the names that begin with prefix, compared by bytes, in any order. An object that
	// was there before the call, and after it, is listed once. One that is put or deleted meanwhile
	// may be missing. The error is ErrUnavailable; a part of a listing is never returned.
	List(ctx context.Context, prefix string) ([]string, error)

	// DeletePrefix deletes the objects whose names begin with prefix, one after the other, in any
	// order. A full name is a prefix too. After nil, those that were there before the call are gone,
	// durably. Objects that are put meanwhile may stay. That there are none is no error.
	//
	// After ErrUnavailable or ErrOutcomeUnknown, any of them may be gone, and the call can be repeated.
	DeletePrefix(ctx context.Context, prefix string) error
}

// The errors of an [ObjectStore].
var (
	// ErrExists says that there is an object of that name already.
	ErrExists = errors.New("object already exists")
	// ErrNotFound says that there is no object of that name.
	ErrNotFound = errors.New("object not found")
	// ErrUnavailable says that the store cannot do it now, and that nothing was put.
	ErrUnavailable = errors.New("object store unavailable; nothing was stored, retry later")
	// ErrOutcomeUnknown says that the store gave no answer, and may have done it.
	ErrOutcomeUnknown = errors.New("no response from object store; outcome unknown, retry")
)
