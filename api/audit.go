package api

import (
	"context"
	"fmt"

	"github.com/hashicorp/go-hclog"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/leasenode/leasenode/api/leasepb"
)

// forwardedIdentity is the header of a forwarded call with the identity of its client, for the log
// of the leader only. Nothing else may rely on it. A client cannot set it: only the peer port reads
// it, and the API port forwards no headers of clients. As its name ends in -bin, it can have any
// bytes.
const forwardedIdentity = "leasenode-identity-bin"

// withForwardedIdentity returns ctx for the forwarding of a call of that client.
func withForwardedIdentity(ctx context.Context, identity string) context.Context {
	return metadata.AppendToOutgoingContext(ctx, forwardedIdentity, identity)
}

// auditedCall is a call that changes the cluster, and its end.
type auditedCall struct {
	identity, method string
	request          any
	err              error
}

func logChange(log hclog.Logger, c auditedCall, more ...any) {
	log.Info("a client has changed the cluster", append([]any{"identity", hclog.Quote(c.identity), "method", methodName(c.method), "request", requestText(c.request), "error", c.err}, more...)...)
}

// requestText returns a request for the log. One can have a thousand keys, or a part of a backup.
func requestText(request any) string {
	if restore, ok := request.(*leasepb.RestoreRequest); ok {
		return fmt.Sprintf("a step of %d bytes", len(restore.GetStep()))
	}
	return fmt.Sprintf("%.500s", fmt.Sprint(request))
}

// forwardedAudit logs the calls on the peer port that change the cluster for a client.
type forwardedAudit struct{ log hclog.Logger }

func (a forwardedAudit) unary(ctx context.Context, request any, info *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
	result, err := handle(ctx, request)
	if identity := metadata.ValueFromIncomingContext(ctx, forwardedIdentity); len(identity) == 1 {
		logChange(a.log, auditedCall{identity[0], info.FullMethod, request, err}, "forwarded", true)
	}
	return result, err
}
