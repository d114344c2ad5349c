package api

import (
	"cmp"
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
	"github.com/leasenode/leasenode/internal/server/access"
	"github.com/leasenode/leasenode/lease"
)

// authorizer refuses what the policy does not allow, at the node to which a client sends its
// calls. Other nodes trust that node. It logs rejections and the calls of administrators.
type authorizer struct {
	control *access.Control
	log     hclog.Logger
	// rejections limits the lines about rejections.
	rejections *rate.Sometimes
	// recent gets the refused requests of batches, which no handler sees.
	recent *RejectionLog
}

// newAuthorizer returns nil for a node whose clients may do everything.
func newAuthorizer(n Node) *authorizer {
	if n.Access == nil {
		return nil
	}
	return &authorizer{control: n.Access, recent: n.Rejections, log: n.Logger.Named("audit"), rejections: &rate.Sometimes{First: 10, Interval: time.Second}}
}

// unary is an interceptor.
func (a *authorizer) unary(ctx context.Context, request any, info *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
	if a == nil || request == nil || !strings.HasPrefix(info.FullMethod, ourServices) {
		return handle(ctx, request)
	}
	client := clientOf(ctx)
	switch r := request.(type) {
	case *leasepb.BatchRenewRequest:
		if err := cmp.Or(checkRenewals(r), a.check(client, access.Requirement{})); err != nil {
			return nil, err
		}
		allowed, rejected := allowedOf(ctx, a, client, r.GetRenewals())
		return handle(rejected.attachTo(ctx), &leasepb.BatchRenewRequest{Renewals: allowed, Compact: r.GetCompact() && len(rejected) == 0})
	case *leasepb.BatchReleaseRequest:
		if err := cmp.Or(checkReleases(r), a.check(client, access.Requirement{})); err != nil {
			return nil, err
		}
		allowed, rejected := allowedOf(ctx, a, client, r.GetReleases())
		return handle(rejected.attachTo(ctx), &leasepb.BatchReleaseRequest{Releases: allowed})
	}
	a.nameActor(client, request)
	need := needOf(request)
	if acquire, ok := request.(*leasepb.AcquireRequest); ok && acquire.GetWaitMs() > 0 {
		return a.whileAllowed(ctx, client, need, func(ctx context.Context) (any, error) { return handle(ctx, request) })
	}
	if retire, ok := request.(*leasepb.RetireRequest); ok && len(retire.GetKeys()) > 0 {
		if err := a.checkKeys(client, need, retire.GetKeys()); err != nil {
			return nil, err
		}
	} else if err := a.check(client, need); err != nil {
		return nil, err
	}
	if need.Permission != access.Admin && need.Permission != access.Evict {
		return handle(ctx, request)
	}
	identity := a.control.Policy().Identity(client)
	result, err := handle(withForwardedIdentity(ctx, identity), request)
	logChange(a.log, auditedCall{identity, info.FullMethod, request, err})
	return result, err
}

// whileAllowed runs a call that waits, which ends when client may no longer do what needs n: it
// would get the key long after the right was taken away.
func (a *authorizer) whileAllowed(ctx context.Context, client access.Credentials, n access.Requirement, call func(context.Context) (any, error)) (any, error) {
	ctx, release, err := a.control.While(ctx, client, n)
	if err != nil {
		a.logRejection(err)
		return nil, err
	}
	defer release()
	result, err := call(ctx)
	// It may have been granted the key just then: that is for the client to know.
	if cause := context.Cause(ctx); lease.CodeOf(cause) != "" && err != nil && lease.CodeOf(err) != lease.CodeOutcomeUnknown {
		a.logRejection(cause)
		return nil, cause
	}
	return result, err
}

// nameActor puts the identity of the client into a request that says who does it.
func (a *authorizer) nameActor(client access.Credentials, request any) {
	identity := []byte(a.control.Policy().Identity(client))
	switch r := request.(type) {
	case *leasepb.EvictRequest:
		r.By = identity
	case *leasepb.RetireRequest:
		r.By = identity
	}
}

// checkKeys returns an error unless client may do what needs n with each of the keys.
func (a *authorizer) checkKeys(client access.Credentials, n access.Requirement, keys [][]byte) error {
	for _, key := range keys {
		n.Key = string(key)
		if err := a.check(client, n); err != nil {
			return err
		}
	}
	return nil
}

// check returns an error unless client may do what needs n.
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
	a.rejections.Do(func() { a.log.Warn("a client was refused", append([]any{"error", err}, more...)...) })
}

// needOf returns what a call needs.
func needOf(request any) access.Requirement {
	switch r := request.(type) {
	case *leasepb.AcquireRequest:
		return holding(r)
	case *leasepb.RenewRequest:
		return holding(r)
	case *leasepb.ReleaseRequest:
		return holding(r)
	case *leasepb.ForgetRequest:
		return access.Requirement{Permission: access.Forget, Key: string(r.GetKey()), Owner: string(r.GetOwner()), Epoch: r.GetEpoch()}
	case *leasepb.GetRequest:
		return access.Requirement{Permission: access.Read, Key: string(r.GetKey())}
	case *leasepb.WaitersRequest:
		return access.Requirement{Permission: access.Read, Key: string(r.GetKey())}
	case *leasepb.HistoryRequest:
		if len(r.GetKey()) > 0 {
			return access.Requirement{Permission: access.Read, Key: string(r.GetKey())}
		}
		return access.Requirement{Permission: access.Read, Key: string(r.GetPrefix()), Prefix: true}
	case *leasepb.RejectionsRequest:
		return access.Requirement{Permission: access.Read, Key: string(r.GetPrefix()), Prefix: true}
	case *leasepb.ListRequest:
		return access.Requirement{Permission: access.Read, Key: string(r.GetPrefix()), Prefix: true}
	case *leasepb.EvictRequest:
		return access.Requirement{Permission: access.Evict, Key: string(r.GetKey()), Epoch: r.GetEpoch()}
	case *leasepb.RetireRequest:
		return access.Requirement{Permission: access.Evict}
	case *leasepb.StatusRequest, *leasepb.GetSettingsRequest:
		return access.Requirement{}
	default: // what changes the cluster, and whatever is not known here
		return access.Requirement{Permission: access.Admin}
	}
}

// holdingRequest is a request for a lease of an owner.
type holdingRequest interface {
	GetKey() []byte
	GetOwner() []byte
}

func holding(r holdingRequest) access.Requirement {
	n := access.Requirement{Permission: access.Hold, Key: string(r.GetKey()), Owner: string(r.GetOwner())}
	if granted, ok := r.(interface{ GetEpoch() uint64 }); ok {
		n.Epoch = granted.GetEpoch()
	}
	return n
}

// watch runs serve with a stream that ends when its client may no longer watch what r asks for.
func (a *authorizer) watch(r lease.WatchRequest, stream grpc.ServerStreamingServer[leasepb.WatchResponse], serve func(grpc.ServerStreamingServer[leasepb.WatchResponse]) error) error {
	if a == nil {
		return serve(stream)
	}
	need := access.Requirement{Permission: access.Read, Key: r.Key}
	if r.Key == "" {
		need.Key, need.Prefix = r.Prefix, true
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

// whileKnown closes conn once the policy no longer knows its client, as when its token was
// replaced: the client then connects with the new one. The caller has to call release.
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
			_ = conn.Close() // it may have ended already
		}
	})
	return func() { stop(); close(released); done() }, nil
}

type streamWithContext struct {
	grpc.ServerStreamingServer[leasepb.WatchResponse]
	ctx context.Context
}

func (s *streamWithContext) Context() context.Context { return s.ctx }

// clientOf returns what the client of a call has shown.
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

// identityIn returns the first URI of the client's certificate, as SPIFFE has it, or else its
// common name.
func identityIn(info credentials.AuthInfo) string {
	secured, ok := info.(credentials.TLSInfo)
	if !ok || len(secured.State.PeerCertificates) == 0 {
		return ""
	}
	return identityOf(secured.State.PeerCertificates[0])
}

// identityOf returns an empty identity, which nobody has, for a name that could pose as a URI or
// an address, or that is no text: it would not fit into a message.
func identityOf(certificate *x509.Certificate) string {
	if len(certificate.URIs) > 0 {
		return certificate.URIs[0].String()
	}
	name := certificate.Subject.CommonName
	if strings.Contains(name, "://") || !flow.IsIdentity(name) || !utf8.ValidString(name) || strings.ContainsFunc(name, unicode.IsControl) {
		return ""
	}
	return name
}
