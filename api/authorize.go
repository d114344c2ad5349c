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
func newAuthorizer(n Config) *authorizer {
	if n.Access == nil {
		return nil
	}
	return &authorizer{
		control:       n.Access,
		log:           n.Logger.Named("audit"),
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
	// A nil request means that the call was rejected before its request was decoded, and handle only returns
	// the reason. See [rejectUndecoded]. If the reason is a failed authentication, log it.
	if request == nil {
		if denial := denialOf(ctx); denial != nil {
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

	client := a.control.Policy().Resolve(clientOf(ctx))
	identity := a.control.Policy().Identity(client)
	// The flow of a call stream is set once, when the stream opens. A reload of the policy may since have given
	// the stream's token to another identity. The call then runs under the new identity.
	if identity != "" && identity != flow.Of(ctx) {
		ctx = flow.With(ctx, identity)
	}

	switch batch := request.(type) {
	case *leasepb.BatchRenewRequest:
		return a.batchRenew(ctx, client, batch, handle)
	case *leasepb.BatchReleaseRequest:
		return a.batchRelease(ctx, client, batch, handle)
	}

	nameActor(identity, request)
	need := requirementOf(request)
	if err := a.checkRequest(client, need, request); err != nil {
		return nil, err
	}

	audited := need.Permission == access.Admin || need.Permission == access.Evict
	if !audited {
		return handle(ctx, request)
	}

	response, err := handle(withForwardedIdentity(ctx, identity), request)
	logChange(a.log, auditedCall{identity, info.FullMethod, request, err})
	return response, err
}

// nameActor overwrites the request's "by" field, which the history shows, with the client's identity.
func nameActor(identity string, request any) {
	switch r := request.(type) {
	case *leasepb.EvictRequest:
		r.By = identity
	case *leasepb.RetireRequest:
		r.By = identity
	}
}

// checkRequest returns an error unless client meets n. A RetireRequest, which deletes the records of several
// keys, must meet n for each of them.
func (a *authorizer) checkRequest(client access.Credentials, n access.Requirement, request any) error {
	retire, isRetire := request.(*leasepb.RetireRequest)
	if !isRetire || len(retire.GetKeys()) == 0 {
		return a.check(client, n)
	}
	for _, key := range retire.GetKeys() {
		n.Key = key
		if err := a.check(client, n); err != nil {
			return err
		}
	}
	return nil
}

// check returns an error unless client meets n.
func (a *authorizer) check(client access.Credentials, n access.Requirement) error {
	err := a.control.Policy().Check(client, n)
	switch {
	case err != nil && n.Epoch != 0: // the request names an epoch
		a.logRejection(err, "epoch", n.Epoch)
	case err != nil:
		a.logRejection(err)
	}
	return err
}

func (a *authorizer) logRejection(err error, more ...any) {
	a.denialLogRate.Do(func() { a.log.Warn("access denied", append([]any{"error", err}, more...)...) })
}
