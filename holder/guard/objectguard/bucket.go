package objectguard

import (
	"context"
	"errors"
)

// Bucket is the part of an object store that a guard needs. Implement it with the client of your
// store; docs/guides/fencing.md shows how. Its methods are called concurrently.
type Bucket interface {
	// Get returns the object of this name, as the latest Put that has returned left it or a later
	// one did. Without one, the error is [fs.ErrNotExist].
	Get(ctx context.Context, name string) (Object, error)
	// Put writes the object of this name if its version is still object.Version, which is empty if
	// there must be none. Otherwise, and if the store cannot tell since others write at the same
	// time, the error is [ErrChanged], and nothing was written. After any other error the object
	// may have been written.
	Put(ctx context.Context, name string, object Object) error
}

// Object is an object in a [Bucket].
type Object struct {
	Body []byte
	// Version is what the store calls this state of the object: an ETag, or a generation. Objects
	// with different bodies have different versions. Objects with the same body may share one, as
	// in S3.
	Version string
}

// ErrChanged refuses a Put: the object has another version.
var ErrChanged = errors.New("the object has changed")
