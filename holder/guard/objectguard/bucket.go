package objectguard

import (
	"context"
	"errors"
)

// Bucket is the object store interface that a guard needs. Implement it with your store's client;
// see docs/guides/fencing.md. It must be safe for concurrent use.
type Bucket interface {
	// Get returns the named object, reflecting every Put that has returned. If there is none, the
	// error is [fs.ErrNotExist].
	Get(ctx context.Context, name string) (Object, error)
	// Put writes the named object if its version is still object.Version. An empty version requires
	// that the object not exist. If the condition fails, or the store reports a conflict with a
	// concurrent write, Put writes nothing and returns [ErrChanged]. After any other error, the
	// object may have been written.
	Put(ctx context.Context, name string, object Object) error
}

// Object is an object in a [Bucket].
type Object struct {
	Body []byte
	// Version is the object's ETag or generation. Different bodies must have different versions.
	// Equal bodies may share one, as in S3.
	Version string
}

// ErrChanged is returned by [Bucket.Put] if the object's version does not match.
var ErrChanged = errors.New("the object has changed")
