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

// The metadata of a token.
const (
	// KeyMetadata has the key.
	KeyMetadata = "leasenode-key-bin"
	// EpochMetadata has the epoch, in decimal digits.
	EpochMetadata = "leasenode-epoch"
)

// domain is that of the errors of leasenode.
const domain = "leasenode"

// WithToken returns a context whose calls send token, for instance that of [guard.TokenOf], in
// place of one that ctx has.
func WithToken(ctx context.Context, token guard.Token) context.Context {
	md, _ := metadata.FromOutgoingContext(ctx)
	md = md.Copy()
	md.Set(KeyMetadata, token.Key)
	md.Set(EpochMetadata, strconv.FormatUint(token.Epoch, 10))
	return metadata.NewOutgoingContext(ctx, md)
}

// TokenOf returns the token that the call with the context ctx was sent with, or a
// [*lease.InvalidError] if there is none that a lease can have.
func TokenOf(ctx context.Context) (guard.Token, error) {
	key, err := only(ctx, KeyMetadata)
	if err != nil {
		return guard.Token{}, err
	}
	text, err := only(ctx, EpochMetadata)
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

// only returns the value of metadata that is there once.
func only(ctx context.Context, name string) (string, error) {
	values := metadata.ValueFromIncomingContext(ctx, name)
	if len(values) != 1 {
		return "", &lease.InvalidError{Field: name, Problem: fmt.Sprintf("appears %d times", len(values)), Limit: "set exactly once"}
	}
	return values[0], nil
}

// StatusOf returns the error for a call whose token was refused with err: FAILED_PRECONDITION with
// the reason TOKEN_STALE for a [*guard.StaleError], INVALID_ARGUMENT for a [*lease.InvalidError],
// and UNAVAILABLE for any other, without its text. Nothing was done.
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

// ErrorOf returns the [*guard.StaleError] that the error of a call reports, and every other error
// as it is.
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
