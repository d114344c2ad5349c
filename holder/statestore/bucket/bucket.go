// Package bucket implements [statestore.ObjectStore] for Amazon S3 and compatible services, Google
// Cloud Storage and Azure Blob Storage.
//
// It uses the Go Cloud Development Kit: open a bucket with s3blob, gcsblob or azureblob, and pass
// it to [New]. It is a separate module so that other users of leasenode do not depend on those
// packages.
//
// The service must support conditional creates and read-after-write consistency for gets and
// listings, as those three do. Test any other service with package statestoretest first.
package bucket

import (
	"context"
	"errors"
	"fmt"
	"io"

	"gocloud.dev/blob"
	"gocloud.dev/gcerrors"

	"github.com/leasenode/leasenode/holder/statestore"
)

var _ statestore.ObjectStore = (*Store)(nil)

// Store is a [statestore.ObjectStore] backed by a bucket. Create it with [New].
type Store struct{ bucket *blob.Bucket }

// New returns a store backed by bucket, which the caller must close. To share a bucket between
// services, give each a [blob.PrefixedBucket].
func New(bucket *blob.Bucket) *Store { return &Store{bucket} }

// PutIfAbsent implements [statestore.ObjectStore].
func (s *Store) PutIfAbsent(ctx context.Context, name string, object []byte) error {
	if ctx.Err() != nil {
		return fmt.Errorf("put %s: %w: %w", name, statestore.ErrUnavailable, context.Cause(ctx))
	}
	err := s.bucket.WriteAll(ctx, name, object, &blob.WriterOptions{
		IfNotExist:  true,
		ContentType: "application/octet-stream",
	})
	if err == nil {
		return nil
	}
	return fmt.Errorf("put %s: %w: %w", name, outcomeOf(err), err)
}

// outcomeOf classifies the error of a put or delete. Only a rejection is definite; after any other
// error, the request may still be applied. That includes S3's 409 Conflict, which package
// statestore retries.
func outcomeOf(err error) error {
	switch gcerrors.Code(err) {
	case gcerrors.FailedPrecondition, gcerrors.AlreadyExists:
		return statestore.ErrExists
	case gcerrors.PermissionDenied, gcerrors.InvalidArgument, gcerrors.NotFound, gcerrors.Unimplemented:
		return statestore.ErrUnavailable
	default:
		return statestore.ErrOutcomeUnknown
	}
}

// Get implements [statestore.ObjectStore].
func (s *Store) Get(ctx context.Context, name string) ([]byte, error) {
	object, err := s.bucket.ReadAll(ctx, name)
	if gcerrors.Code(err) == gcerrors.NotFound {
		return nil, fmt.Errorf("get %s: %w: %w", name, statestore.ErrNotFound, err)
	}
	if err != nil {
		return nil, fmt.Errorf("get %s: %w: %w", name, statestore.ErrUnavailable, err)
	}
	return object, nil
}

// List implements [statestore.ObjectStore].
func (s *Store) List(ctx context.Context, prefix string) ([]string, error) {
	var names []string
	all := s.bucket.List(&blob.ListOptions{Prefix: prefix})
	for {
		object, err := all.Next(ctx)
		if errors.Is(err, io.EOF) {
			return names, nil
		}
		if err != nil {
			return nil, fmt.Errorf("list %s: %w: %w", prefix, statestore.ErrUnavailable, err)
		}
		names = append(names, object.Key)
	}
}

// DeletePrefix implements [statestore.ObjectStore].
func (s *Store) DeletePrefix(ctx context.Context, prefix string) error {
	names, err := s.List(ctx, prefix)
	if err != nil {
		return err
	}
	for _, name := range names {
		if err := s.bucket.Delete(ctx, name); err != nil && gcerrors.Code(err) != gcerrors.NotFound {
			return fmt.Errorf("delete %s: %w: %w", name, outcomeOf(err), err)
		}
	}
	return nil
}
