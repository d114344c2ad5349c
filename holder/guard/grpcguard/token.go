package grpcguard

import (
	"context"
	"errors"
	"fmt"
	"strconv"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/leasenode/leasenode/holder/guard"
	"github.com/leasenode/leasenode/lease"
)

// Metadata keys that carry a token.
const (
	// KeyMetadata carries the lease key.
	KeyMetadata = "leasenode-key-bin"
	// EpochMetadata carries the epoch in decimal.
	EpochMetadata = "leasenode-epoch"
)

// domain is the ErrorInfo domain of leasenode errors.
const domain = "leasenode"

// WithToken returns a context whose outgoing calls carry token, replacing any token in ctx. See
// [guard.TokenOf].
func WithToken(ctx context.Context, token guard.Token) context.Context {
	md, _ := metadata.FromOutgoingContext(ctx)
	md = md.Copy()
	md.Set(KeyMetadata, token.Key)
	md.Set(EpochMetadata, strconv.FormatUint(token.Epoch, 10))
	return metadata.NewOutgoingContext(ctx, md)
}

// TokenOf returns the token of an incoming call, or a [*lease.InvalidError] if it is missing or
// invalid.
func TokenOf(ctx context.Context) (guard.Token, error) {
	key, err := singleValue(ctx, KeyMetadata)
	if err != nil {
		return guard.Token{}, err
	}
	text, err := singleValue(ctx, EpochMetadata)
	if err != nil {
		return guard.Token{}, err
	}
	epoch, err := strconv.ParseUint(text, 10, 64)
	if err != nil {
		return guard.Token{}, &lease.InvalidError{Field: EpochMetadata, Problem: fmt.Sprintf("is %q", text), Limit: "the epoch of a lease, in decimal digits"}
	}
	token := guard.Token{Key: key, Epoch: epoch}
	return token, token.Validate()
}

// singleValue returns the value of a metadata key that must appear exactly once.
func singleValue(ctx context.Context, name string) (string, error) {
	values := metadata.ValueFromIncomingContext(ctx, name)
	if len(values) != 1 {
		return "", &lease.InvalidError{Field: name, Problem: fmt.Sprintf("appears %d times", len(values)), Limit: "set exactly once"}
	}
	return values[0], nil
}

// StatusOf converts a failed token check to a gRPC status error: FAILED_PRECONDITION with reason
// TOKEN_STALE for a [*guard.StaleError], INVALID_ARGUMENT for a [*lease.InvalidError], and
// otherwise UNAVAILABLE with a generic message. Use it only if nothing was written.
func StatusOf(err error) error {
	if stale, ok := errors.AsType[*guard.StaleError](err); ok {
		st, err := status.New(codes.FailedPrecondition, stale.Error()).WithDetails(&errdetails.ErrorInfo{
			Reason: string(guard.CodeStale), Domain: domain,
			Metadata: map[string]string{
				"key":    stale.Key,
				"epoch":  strconv.FormatUint(stale.Epoch, 10),
				"newest": strconv.FormatUint(stale.Newest, 10),
			},
		})
		if err != nil {
			return status.Error(codes.FailedPrecondition, stale.Error())
		}
		return st.Err()
	}
	if invalid, ok := errors.AsType[*lease.InvalidError](err); ok {
		return status.Error(codes.InvalidArgument, invalid.Error())
	}
	return status.Error(codes.Unavailable, "cannot check the fencing token; not applied, safe to retry")
}

// ErrorOf converts a TOKEN_STALE status back to a [*guard.StaleError]. It returns other errors
// unchanged.
func ErrorOf(err error) error {
	for _, detail := range status.Convert(err).Details() {
		info, ok := detail.(*errdetails.ErrorInfo)
		if !ok || info.GetDomain() != domain || info.GetReason() != string(guard.CodeStale) {
			continue
		}
		about := info.GetMetadata()
		epoch, err1 := strconv.ParseUint(about["epoch"], 10, 64)
		newest, err2 := strconv.ParseUint(about["newest"], 10, 64)
		if err1 == nil && err2 == nil {
			return &guard.StaleError{Key: about["key"], Epoch: epoch, Newest: newest}
		}
	}
	return err
}
