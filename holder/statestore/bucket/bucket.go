// Package bucket keeps the objects of package statestore in a bucket: of Amazon S3 and what speaks its
// protocol, of Google Cloud Storage, or of Azure.
//
// It uses the Go Cloud Development Kit, whose packages s3blob, gcsblob and azureblob open a bucket from
// a URL or a client of your own. It is a module of its own, so that nobody else has to fetch those.
//
// The service has to support puts on the condition that there is no object of that name, and has to list
// and return an object as soon as it is put. The three do. For another one, run the suite of package
// statestoretest first.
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

// Store is a [statestore.ObjectStore] in a bucket. Make one with [New].
type Store struct{ bucket *blob.Bucket }

// New returns the store in bucket, which the caller closes. Several services can share a bucket, each with
// a [blob.PrefixedBucket].
func New(bucket *blob.Bucket) *Store { return &Store{bucket} }

// PutIfAbsent implements [statestore.ObjectStore].
func (s *Store) PutIfAbsent(ctx context.Context, name string, object []byte) error {
	if ctx.Err() != nil {
		return fmt.Errorf("put %s: %w: %w", name, statestore.ErrUnavailable, context.Cause(ctx))
	}
	err := s.bucket.WriteAll(ctx, name, object, &blob.WriterOptions{IfNotExist: true, ContentType: "application/octet-stream"})
	if err == nil {
		return nil
	}
	return fmt.Errorf("put %s: %w: %w", name, outcomeOf(err), err)
}

// outcomeOf returns what an error says of a put or a deletion. Only a rejection is certain: after all else,
// the request may have arrived, or may yet. That includes the conflict (409) with which S3 asks for a put to
// be repeated, as package statestore does.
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
	for all := s.bucket.List(&blob.ListOptions{Prefix: prefix}); ; {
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
