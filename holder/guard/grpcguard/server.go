package grpcguard

import (
	"context"
	"errors"
	"log/slog"

	"google.golang.org/grpc"

	"github.com/leasenode/leasenode/holder/guard"
)

// Server provides an interceptor that runs methods under a guard, and rejects stale or invalid
// tokens with [StatusOf].
//
// A running method blocks calls from newer owners and, depending on the guard, all other calls for
// the key.
type Server struct {
	Guard guard.Guard
	// KeyOf returns the key that protects the data a call modifies, or "" if the call needs no
	// token. Derive it from the method and request, never from the token, which is checked against
	// it.
	KeyOf func(method string, request any) string
	// Logger, if not nil, receives guard errors that are hidden from the client.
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
