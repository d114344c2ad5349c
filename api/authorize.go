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

// authorizer enforces the policy on the node that receives a call from a client. Other nodes trust
// that node. It logs denied and administrative calls.
type authorizer struct {
	control *access.Control
	log     hclog.Logger
	// rejections rate-limits the log messages about denied calls.
	rejections *rate.Sometimes
}

// newAuthorizer returns nil if the node has no policy.
func newAuthorizer(n Config) *authorizer {
	if n.Access == nil {
		return nil
	}
	return &authorizer{
		control:    n.Access,
		log:        n.Logger.Named("audit"),
		rejections: &rate.Sometimes{First: 10, Interval: time.Second},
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
	if request == nil { // the call is already rejected, and handle returns the reason: see [rejectUndecoded]
		if denial := denialOf(ctx); denial != nil {
			a.logRejection(denial)
		}
		return handle(ctx, request)
	}
	if !strings.HasPrefix(info.FullMethod, ourServices) {
		return handle(ctx, request)
	}

	if acquire, ok := request.(*leasepb.AcquireRequest); ok && acquire.GetWaitMs() > 0 {
		wait := func(ctx context.Context) (any, error) { return handle(ctx, request) }
		return a.whileAllowed(ctx, clientOf(ctx), holding(acquire), wait)
	}

	client := a.control.Policy().Resolve(clientOf(ctx))
	identity := a.control.Policy().Identity(client)
	if identity != "" && identity != flow.Of(ctx) { // a reload has reassigned the token of an open call stream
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

// whileAllowed runs a waiting call, and cancels it when client no longer meets n. Otherwise the
// client could be granted a key long after its permission was revoked.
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
	revoked := lease.CodeOf(cause) != ""
	// A grant can race with the revocation, and the client must learn of it. So the revocation replaces
	// only a definite failure, never a success or an unknown outcome.
	if revoked && err != nil && lease.CodeOf(wire.FromCall(err, wire.Mutates)) != lease.CodeOutcomeUnknown {
		a.logRejection(cause)
		return nil, cause
	}
	return response, err
}

// nameActor sets the request's "by" field to the client's identity.
func nameActor(identity string, request any) {
	switch r := request.(type) {
	case *leasepb.EvictRequest:
		r.By = identity
	case *leasepb.RetireRequest:
		r.By = identity
	}
}

// checkRequest returns an error unless client meets n. A retire must meet it for each of its keys.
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
	case err != nil && n.Epoch != 0:
		a.logRejection(err, "epoch", n.Epoch)
	case err != nil:
		a.logRejection(err)
	}
	return err
}

func (a *authorizer) logRejection(err error, more ...any) {
	a.rejections.Do(func() { a.log.Warn("access denied", append([]any{"error", err}, more...)...) })
}

// requirementOf returns the permission that a request requires.
func requirementOf(request any) access.Requirement {
	switch r := request.(type) {
	case *leasepb.AcquireRequest:
		return holding(r)
	case *leasepb.RenewRequest:
		return holding(r)
	case *leasepb.ReleaseRequest:
		return holding(r)
	case *leasepb.OpenSessionRequest:
		return access.Requirement{Permission: access.Hold, AnyKey: true, Owner: r.GetOwner()}
	case *leasepb.RenewSessionRequest: // the leader checks its keys; see [leaseServer.applyPolicy]
		return access.Requirement{Permission: access.Hold, AnyKey: true, Owner: r.GetOwner()}
	case *leasepb.SessionsRequest:
		return access.Requirement{Permission: access.Read, Prefix: true}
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
		return access.Requirement{}
	default: // cluster changes, and any request type not listed here
		return access.Requirement{Permission: access.Admin}
	}
}

// holdingRequest is a request that names a key and an owner.
type holdingRequest interface {
	GetKey() string
	GetOwner() string
}

// holding returns the requirement to hold the key of r as its owner.
func holding(r holdingRequest) access.Requirement {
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
	if cause := context.Cause(ctx); lease.CodeOf(cause) != "" {
		a.logRejection(cause)
		return cause
	}
	return err
}

// staleStreamGrace is how long a call stream may outlive its JWT. Its calls are rejected meanwhile,
// so the client moves to a new stream without losing the calls in progress on the connection.
const staleStreamGrace = 30 * time.Second

// whileKnown closes conn when its credentials become invalid, for example after a token rotation,
// so that the client reconnects with new ones. The caller must call release.
func (a *authorizer) whileKnown(ctx context.Context, conn *clientConn) (release func(), err error) {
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
		if lease.CodeOf(context.Cause(ctx)) != "" {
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

// identityIn returns the first URI of the client certificate, as in SPIFFE, or else its common
// name.
func identityIn(info credentials.AuthInfo) string {
	secured, ok := info.(credentials.TLSInfo)
	if !ok || len(secured.State.PeerCertificates) == 0 {
		return ""
	}
	return identityOf(secured.State.PeerCertificates[0])
}

// identityOf returns "", which matches no identity, for a common name that could impersonate a URI
// or an address, or that is not printable text.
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
