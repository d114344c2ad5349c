package api

import (
	"context"
	"fmt"

	"github.com/hashicorp/go-hclog"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/leasenode/leasenode/api/leasepb"
)

// This file writes the audit log, which records who made each administrative call. The node that receives the
// call logs it in [authorizer.unary]. If that node forwards the call, the leader logs it too, in
// [forwardedAudit].

// forwardedIdentity is the header that carries the client's identity on a forwarded call. Use it
// only for logging. Clients cannot set it: only the peer port reads it, and client headers are not
// forwarded. The -bin suffix allows arbitrary bytes.
const forwardedIdentity = "leasenode-identity-bin"

// withForwardedIdentity adds the forwardedIdentity header to ctx.
func withForwardedIdentity(ctx context.Context, identity string) context.Context {
	return metadata.AppendToOutgoingContext(ctx, forwardedIdentity, identity)
}

// auditedCall is an administrative call and its outcome.
type auditedCall struct {
	identity, method string
	request          any
	err              error
}

// logChange writes an administrative call to the audit log. more has additional log fields.
func logChange(log hclog.Logger, c auditedCall, more ...any) {
	fields := []any{
		"identity", hclog.Quote(c.identity),
		"method", methodName(c.method),
		"request", requestText(c.request),
		"error", loggedError(c.err),
	}
	log.Info("administrative request", append(fields, more...)...)
}

// requestText abbreviates a request for the log. It may have a thousand keys or part of a backup.
func requestText(request any) string {
	if restore, ok := request.(*leasepb.RestoreRequest); ok {
		return fmt.Sprintf("a step of %d bytes", len(restore.GetStep()))
	}
	return fmt.Sprintf("%.500s", fmt.Sprint(request))
}

// loggedError abbreviates an error for the log, because it can quote what a client has sent. nil stays nil.
func loggedError(err error) any {
	if err == nil {
		return nil
	}
	return fmt.Sprintf("%.4096s", err.Error())
}

// forwardedAudit is an interceptor on the peer port. It logs the calls that have a forwardedIdentity header,
// which the forwarding node adds only to administrative calls.
type forwardedAudit struct{ log hclog.Logger }

func (a forwardedAudit) unary(
	ctx context.Context,
	request any,
	info *grpc.UnaryServerInfo,
	handle grpc.UnaryHandler,
) (any, error) {
	response, err := handle(ctx, request)
	if identity := metadata.ValueFromIncomingContext(ctx, forwardedIdentity); len(identity) == 1 {
		logChange(a.log, auditedCall{identity[0], info.FullMethod, request, err}, "forwarded", true)
	}
	return response, err
}
