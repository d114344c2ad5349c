// Package objects stores named objects in a directory or in S3, with the same names in both.
//
// Litestream's own clients cannot list across prefixes, and each has a connection pool and credentials of
// its own. A proxy has thousands of prefixes, so it shares one of these instead.
package objects

import (
	"context"
	"errors"
	"io"
	"strings"

	"github.com/leasenode/leasenode/internal/base/diskspace"
)

// Manifest is the object that every store has. Its absence distinguishes a missing store from an empty one.
const Manifest = "leasenode.json"

// ClaimsDir has the only objects that may be stored before the manifest.
const ClaimsDir = "claims"

var (
	// ErrNotFound means that an object does not exist.
	ErrNotFound = errors.New("no such object")
	// ErrMissingStore means that the store has no [Manifest].
	ErrMissingStore = errors.New("the store is missing; correct --sqlite or, for a directory, mount it")
	// ErrEmptied comes with ErrMissingStore if the manifest was deleted from a directory that is still mounted.
	ErrEmptied = errors.New("its files were deleted")
	// ErrUnavailable means that [Retry] has given up.
	ErrUnavailable = errors.New("the store is unavailable")
)

// Object is an entry of a listing. It has no time, because a copy of the store would change that.
type Object struct {
	Name string
	Size int64
}

// Range is a part of an object. Length must be positive.
type Range struct{ Offset, Length int64 }

// Store holds objects whose names are slash-separated paths. It is safe for concurrent use, also by several
// processes. Every request follows [Retry], so any attempt of a Put or a Delete may take effect at any later time.
type Store interface {
	// Put stores an object atomically. When it returns nil, the object is durable, and every client sees it.
	Put(ctx context.Context, name string, content *io.SectionReader) error
	// Get reads a part of an object, or less if the object ends sooner. If there is no such object, it returns
	// [ErrNotFound], or [ErrMissingStore] for the [Manifest].
	Get(ctx context.Context, name string, part Range) ([]byte, error)
	// List visits the objects under a directory, those of one subdirectory after another. It includes every
	// object that exists throughout the call. Those that are directly in the directory are durable when it returns.
	List(ctx context.Context, dir string, visit func(Object)) error
	// Delete deletes objects in any order. They need not exist.
	Delete(ctx context.Context, names []string) error
	// Location returns the canonical form of the location that was opened.
	Location() string
	// Close closes idle connections.
	Close()
}

// Volume is a [Store] that can fill up.
type Volume interface {
	// Space measures its file system.
	Space(ctx context.Context) (diskspace.Space, error)
}

type transferKey struct{}

// WithTransferObserver returns a context in which Put and Get call observer with the bytes that they have transferred,
// every few megabytes. They may call it concurrently.
func WithTransferObserver(ctx context.Context, observer func(bytes int64)) context.Context {
	return context.WithValue(ctx, transferKey{}, observer)
}

func noteTransfer(ctx context.Context, bytes int64) {
	if observer, ok := ctx.Value(transferKey{}).(func(int64)); ok {
		observer(bytes)
	}
}

// Open returns the store at a location, which is s3://BUCKET/PREFIX or a directory. It sends no request.
func Open(ctx context.Context, location string) (Store, error) {
	if scheme, _, found := strings.Cut(location, ":/"); found && len(scheme) > 1 { // a single letter is a drive
		return openBucket(ctx, location)
	}
	return openDirectory(location)
}
