package api

import (
	"context"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"
	"golang.org/x/time/rate"
	"google.golang.org/grpc"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/base/flow"
	"github.com/leasenode/leasenode/internal/server/access"
)

// authorizer checks each call against the permissions in the policy. It logs denied and administrative calls.
//
// It runs on the node that receives the call from the client. The leader does not repeat the check for a
// forwarded call.
//
// A short call is checked once, in unary. But the policy can be reloaded, and a token can expire, while a long
// call is open. authorize_revoke.go ends such a call when its client loses access.
type authorizer struct {
	control *access.Control
	log     hclog.Logger
	// denialLogRate rate-limits the log messages about denied calls.
	denialLogRate *rate.Sometimes
}

// newAuthorizer returns nil if the node has no policy.
func newAuthorizer(node Config) *authorizer {
	if node.Access == nil {
		return nil
	}
	return &authorizer{
		control:       node.Access,
		log:           node.Logger.Named("audit"),
		denialLogRate: &rate.Sometimes{First: 10, Interval: time.Second},
	}
}

// unary is the interceptor that authorizes a call. A nil authorizer allows everything.
func (a *authorizer) unary(
	ctx context.Context,
	request any,
	info *grpc.UnaryServerInfo,
	handle grpc.UnaryHandler,
) (any, error) {
	if a == nil {
		return handle(ctx, request)
	}
	alreadyRejected := request == nil // by [rejectUndecoded], so handle only returns the reason
	if alreadyRejected {
		if denial := denialOf(ctx); denial != nil { // the reason is a failed authentication
			a.logRejection(denial)
		}
		return handle(ctx, request)
	}
	if !strings.HasPrefix(info.FullMethod, ourServices) { // health checks need no permission
		return handle(ctx, request)
	}

	if acquire, ok := request.(*leasepb.AcquireRequest); ok && acquire.GetWaitMs() > 0 {
		wait := func(ctx context.Context) (any, error) { return handle(ctx, request) }
		return a.whileAllowed(ctx, clientOf(ctx), requirementToHold(acquire), wait)
	}
	return a.serveShortCall(ctx, request, info.FullMethod, handle)
}

// serveShortCall checks the client's permission once, and then handles the request.
func (a *authorizer) serveShortCall(
	ctx context.Context,
	request any,
	method string,
	handle grpc.UnaryHandler,
) (any, error) {
	client := a.control.Policy().Resolve(clientOf(ctx))
	identity := a.control.Policy().Identity(client)
	ctx = withIdentityFlow(ctx, identity)

	// Each item of a batch has its own key, and so is checked separately.
	switch batch := request.(type) {
	case *leasepb.BatchRenewRequest:
		return a.batchRenew(ctx, client, batch, handle)
	case *leasepb.BatchReleaseRequest:
		return a.batchRelease(ctx, client, batch, handle)
	}

	setByField(request, identity)
	need := requirementOf(request)
	if err := a.checkRequest(client, need, request); err != nil {
		return nil, err
	}

	audited := need.Permission == access.Admin || need.Permission == access.Evict
	if !audited {
		return handle(ctx, request)
	}

	response, err := handle(withForwardedIdentity(ctx, identity), request)
	logChange(a.log, auditedCall{identity, method, request, err})
	return response, err
}

// withIdentityFlow makes identity the "flow" of ctx: the name under which the call shares the node's capacity.
//
// It usually is already. But a stream that carries many calls gets its flow when it opens, and a reload of the policy
// may since have given the stream's token to another identity.
func withIdentityFlow(ctx context.Context, identity string) context.Context {
	if identity != "" && identity != flow.Of(ctx) {
		return flow.With(ctx, identity)
	}
	return ctx
}

// setByField overwrites the request's "by" field, which the history shows, with the client's identity.
func setByField(request any, identity string) {
	switch r := request.(type) {
	case *leasepb.EvictRequest:
		r.By = identity
	case *leasepb.RetireRequest:
		r.By = identity
	}
}

// checkRequest returns an error unless client meets need. A RetireRequest, which deletes the records of several
// keys, must meet it for each of them.
func (a *authorizer) checkRequest(client access.Credentials, need access.Requirement, request any) error {
	retire, isRetire := request.(*leasepb.RetireRequest)
	if !isRetire || len(retire.GetKeys()) == 0 {
		return a.check(client, need)
	}
	for _, key := range retire.GetKeys() {
		need.Key = key
		if err := a.check(client, need); err != nil {
			return err
		}
	}
	return nil
}

// check returns an error unless client meets need.
func (a *authorizer) check(client access.Credentials, need access.Requirement) error {
	err := a.control.Policy().Check(client, need)
	switch {
	case err != nil && need.Epoch != 0: // the request names an epoch
		a.logRejection(err, "epoch", need.Epoch)
	case err != nil:
		a.logRejection(err)
	}
	return err
}

func (a *authorizer) logRejection(err error, more ...any) {
	a.denialLogRate.Do(func() { a.log.Warn("access denied", append([]any{"error", loggedError(err)}, more...)...) })
}
