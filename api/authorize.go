package api

import (
	"context"
	"crypto/x509"
	"errors"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/hashicorp/go-hclog"
	"golang.org/x/time/rate"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/base/flow"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/internal/server/access"
	"github.com/leasenode/leasenode/lease"
)

// authorizer checks each call against the permissions in the policy. It logs denied and administrative calls.
//
// It runs on the node that receives the call from the client. The leader does not repeat the check for a
// forwarded call.
//
// A short call is checked once, in unary. But the policy can be reloaded, and a token can expire, while a long
// call is open. So there are three functions that end such a call when its client loses access:
//
//	whileAllowed        an acquire that waits for its key
//	watch               a watch
//	whileAuthenticated  a call stream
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

// whileAllowed runs call, which is an acquire that may wait, and cancels it when client no longer meets the
// requirement n. Otherwise the client could be granted a key long after its permission was revoked.
func (a *authorizer) whileAllowed(
	ctx context.Context,
	client access.Credentials,
	n access.Requirement,
	call func(context.Context) (any, error),
) (any, error) {
	ctx, release, err := a.control.While(ctx, client, n)
	if err != nil {
		a.logRejection(err)
		return nil, err
	}
	defer release()

	response, err := call(ctx)
	cause := context.Cause(ctx)
	revoked := isRevocation(cause)
	// The key may have been granted just before the revocation, and then the client must learn that it has the
	// key. So report the revocation only if the call has definitely failed.
	if revoked && err != nil && lease.CodeOf(wire.FromCall(err, wire.Mutates)) != lease.CodeOutcomeUnknown {
		a.logRejection(cause)
		return nil, cause
	}
	return response, err
}

// isRevocation reports whether cause, the cause of a context from [access.Control.While], is a loss of access.
// Such a cause has a lease error code, which an ordinary cancellation or timeout does not.
func isRevocation(cause error) bool { return lease.CodeOf(cause) != "" }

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

// requirementOf returns the permission that a request requires.
func requirementOf(request any) access.Requirement {
	switch r := request.(type) {
	case *leasepb.AcquireRequest:
		return requirementToHold(r)
	case *leasepb.RenewRequest:
		return requirementToHold(r)
	case *leasepb.ReleaseRequest:
		return requirementToHold(r)
	case *leasepb.OpenSessionRequest:
		return access.Requirement{Permission: access.Hold, AnyKey: true, Owner: r.GetOwner()}
	case *leasepb.RenewSessionRequest: // the leader checks its keys; see [leaseServer.applyPolicy]
		return access.Requirement{Permission: access.Hold, AnyKey: true, Owner: r.GetOwner()}
	case *leasepb.SessionsRequest:
		return access.Requirement{Permission: access.Read, Prefix: true} // the empty prefix: all keys
	case *leasepb.ForgetRequest:
		return access.Requirement{Permission: access.Forget, Key: r.GetKey(), Owner: r.GetOwner(), Epoch: r.GetEpoch()}
	case *leasepb.GetRequest:
		return access.Requirement{Permission: access.Read, Key: r.GetKey()}
	case *leasepb.WaitersRequest:
		return access.Requirement{Permission: access.Read, Key: r.GetKey()}
	case *leasepb.HistoryRequest:
		if len(r.GetKey()) > 0 {
			return access.Requirement{Permission: access.Read, Key: r.GetKey()}
		}
		return access.Requirement{Permission: access.Read, Key: r.GetPrefix(), Prefix: true}
	case *leasepb.ListRequest:
		return access.Requirement{Permission: access.Read, Key: r.GetPrefix(), Prefix: true}
	case *leasepb.EvictRequest:
		return access.Requirement{Permission: access.Evict, Key: r.GetKey(), Epoch: r.GetEpoch()}
	case *leasepb.RetireRequest:
		return access.Requirement{Permission: access.Evict}
	case *leasepb.StatusRequest, *leasepb.GetSettingsRequest:
		return access.Requirement{} // any authenticated client
	default: // cluster changes, and any request type not listed here
		return access.Requirement{Permission: access.Admin}
	}
}

// holdingRequest is a request that names a key and an owner.
type holdingRequest interface {
	GetKey() string
	GetOwner() string
}

// requirementToHold returns the requirement to hold the key of r as its owner.
func requirementToHold(r holdingRequest) access.Requirement {
	n := access.Requirement{Permission: access.Hold, Key: r.GetKey(), Owner: r.GetOwner()}
	if granted, ok := r.(interface{ GetEpoch() uint64 }); ok {
		n.Epoch = granted.GetEpoch()
	}
	return n
}

// watch runs serve with a stream that is canceled when the client loses permission for r.
func (a *authorizer) watch(
	r lease.WatchRequest,
	stream grpc.ServerStreamingServer[leasepb.WatchResponse],
	serve func(grpc.ServerStreamingServer[leasepb.WatchResponse]) error,
) error {
	if a == nil {
		return serve(stream)
	}
	need := access.Requirement{Permission: access.Read, Key: r.Key}
	if r.Key == "" {
		need.Key = r.Prefix
		need.Prefix = true
	}

	ctx, release, err := a.control.While(stream.Context(), clientOf(stream.Context()), need)
	if err != nil {
		a.logRejection(err)
		return err
	}
	defer release()

	err = serve(&streamWithContext{stream, ctx})
	if cause := context.Cause(ctx); isRevocation(cause) {
		a.logRejection(cause)
		return cause
	}
	return err
}

// staleStreamGrace is how long the connection of a call stream stays open after the stream's JWT has expired.
// Meanwhile, new calls on the stream are rejected, which makes the client open another stream with its current
// token. Closing the connection immediately would also fail the calls in progress.
const staleStreamGrace = 30 * time.Second

// whileAuthenticated closes conn when the credentials of the call stream of ctx become invalid, for example
// after a token rotation, so that the client reconnects with new ones. The caller must call release when the
// stream ends.
func (a *authorizer) whileAuthenticated(ctx context.Context, conn *clientConn) (release func(), err error) {
	if a == nil || conn == nil {
		return func() {}, nil
	}
	ctx, done, err := a.control.While(ctx, clientOf(ctx), access.Requirement{})
	if err != nil {
		a.logRejection(err)
		return nil, err
	}

	released := make(chan struct{})
	stop := context.AfterFunc(ctx, func() {
		if errors.Is(context.Cause(ctx), access.ErrStaleToken) {
			select {
			case <-released:
				return
			case <-time.After(staleStreamGrace):
			}
		}
		if isRevocation(context.Cause(ctx)) {
			_ = conn.Close() // it may already be closed
		}
	})

	return func() {
		stop()
		close(released)
		done()
	}, nil
}

type streamWithContext struct {
	grpc.ServerStreamingServer[leasepb.WatchResponse]
	ctx context.Context
}

func (s *streamWithContext) Context() context.Context { return s.ctx }

// clientOf returns the credentials of a call.
func clientOf(ctx context.Context) access.Credentials {
	if conn := connOf(ctx); conn != nil && conn.identity != "" {
		return access.Credentials{Certificate: conn.identity}
	}
	for _, value := range metadata.ValueFromIncomingContext(ctx, "authorization") {
		if token, ok := strings.CutPrefix(value, "Bearer "); ok {
			return access.Credentials{Token: token}
		}
	}
	return access.Credentials{}
}

// identityInHandshake returns the identity in the client's certificate, or "" if the client has sent none.
func identityInHandshake(info credentials.AuthInfo) string {
	secured, ok := info.(credentials.TLSInfo)
	if !ok || len(secured.State.PeerCertificates) == 0 {
		return ""
	}
	return identityOf(secured.State.PeerCertificates[0])
}

// identityOf returns the first URI of certificate, as in SPIFFE, or else its common name. It returns "", which
// matches no identity, for a common name that could impersonate a URI or an address, or that is not printable
// text.
func identityOf(certificate *x509.Certificate) string {
	if len(certificate.URIs) > 0 {
		return certificate.URIs[0].String()
	}
	name := certificate.Subject.CommonName
	impersonates := strings.Contains(name, "://") || !flow.IsIdentity(name)
	printable := utf8.ValidString(name) && !strings.ContainsFunc(name, unicode.IsControl)
	if impersonates || !printable {
		return ""
	}
	return name
}
