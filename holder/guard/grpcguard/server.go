package grpcguard

import (
	"context"
	"errors"
	"log/slog"

	"google.golang.org/grpc"

	"github.com/leasenode/leasenode/holder/guard"
)

// Server runs the methods of a service for calls whose tokens are new enough. Others get the error
// of [StatusOf].
//
// While it runs a method, calls of newer owners wait, and, depending on the guard, all others of
// the key.
type Server struct {
	Guard guard.Guard
	// KeyOf returns the key that protects what a call changes. It follows from the method and the
	// request, and not from the token, which has to name the same key. For a call that changes
	// nothing it returns "": that needs no token.
	KeyOf func(method string, request any) string
	// Logger gets the errors of the guard that the client is not told. It may be nil.
	Logger *slog.Logger
}

// Unary is a [grpc.UnaryServerInterceptor].
func (s Server) Unary(ctx context.Context, request any, info *grpc.UnaryServerInfo, method grpc.UnaryHandler) (response any, err error) {
	key := s.KeyOf(info.FullMethod, request)
	if key == "" {
		return method(ctx, request)
	}
	token, err := TokenOf(ctx)
	if err == nil {
		err = token.ValidateFor(key)
	}
	if err != nil {
		return nil, StatusOf(err)
	}
	admitted := false
	err = s.Guard.Do(ctx, token, func(ctx context.Context) (err error) {
		admitted = true
		response, err = method(ctx, request)
		return err
	})
	if admitted || err == nil {
		return response, err
	}
	if _, stale := errors.AsType[*guard.StaleError](err); !stale && s.Logger != nil && ctx.Err() == nil {
		s.Logger.WarnContext(ctx, "cannot check fencing token", "key", token.Key, "epoch", token.Epoch, "error", err)
	}
	return nil, StatusOf(err)
}
