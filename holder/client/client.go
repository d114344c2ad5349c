package client

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"log/slog"
	"net"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/base/logqueue"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// Each method of Client encodes its request, describes the call in an [rpc], and passes that to mutate(), mutateBatch()
// or read(), which retry and hedge it; see retry.go. The last argument of mutate() is the clock on which to measure
// when the request was sent, or nil if the caller does not need that time.

// Client is a connection to a cluster. It implements [lease.Store] and [lease.Watcher], and is safe
// for concurrent use.
//
// Each call is retried until a node serves it or its context ends. A slow attempt is hedged: it
// stays open while another goes to the next node, and the first success wins. If the context ends,
// the error is [lease.ErrOutcomeUnknown] if a mutation may have been applied, and
// [lease.ErrUnavailable] otherwise.
//
// A client is pinned to one cluster; see [WithClusterID]. It skips nodes of other clusters, and
// returns a [*lease.WrongClusterError] if it finds only those. Once it detects that the cluster has lost
// state, all lease operations fail with a [*lease.RolledBackError] until the cluster is restored.
type Client struct {
	conns *conns
}

var _ lease.Store = (*Client)(nil)

// Option configures a client.
type Option func(*conns)

// WithFixedEndpoints makes the client use only the endpoints given to [Dial], and ignore the
// addresses that nodes advertise. Use it if those are unreachable from the client. Followers
// forward requests to the leader.
func WithFixedEndpoints() Option { return func(c *conns) { c.endpointsOnly = true } }

// WithFailFast makes a call fail with [lease.ErrUnavailable] as soon as every endpoint has refused
// the connection, is not a gRPC port, or has a node that is not initialized. It suits interactive
// tools. Once the cluster has served a call, the client retries as usual.
func WithFailFast() Option { return func(c *conns) { c.failFast.Store(true) } }

// WithDialer sets the function that opens connections, for example through a proxy or a simulated
// network. It receives endpoints and advertised addresses verbatim.
func WithDialer(dial func(ctx context.Context, addr string) (net.Conn, error)) Option {
	return func(c *conns) { c.dial = dial }
}

// WithClock sets the clock that adjusts [lease.Result.Remaining] after a waiting acquire whose
// request has no Clock; see [lease.AcquireRequest.Wait]. The default is holder.NewClock, which
// keeps running while the machine is suspended.
func WithClock(clock lease.Clock) Option { return func(c *conns) { c.clock = clock } }

// WithLogger sets the client's logger. By default, warnings go to [slog.Default]. To disable
// logging, use [slog.DiscardHandler].
//
// The client logs an outage after about 5 s, with the endpoints and the latest error, then at
// growing intervals, and when it ends. For [Client.Watch] and [Client.Observe], this is the only
// sign of an outage. A Holder also logs outages of its own calls.
//
// Records pass through a bounded queue, so a blocked logger never delays a call.
func WithLogger(logger *slog.Logger) Option {
	return func(c *conns) { c.availability.Log = logqueue.New(logger) }
}

// WithTraceparent propagates trace context to the nodes. traceparent returns the W3C traceparent
// header for a call's context, or "" if the call is not traced. It is called for each attempt and
// must be safe for concurrent use. With OpenTelemetry, use:
//
//	func(ctx context.Context) string {
//		carrier := propagation.MapCarrier{}
//		propagation.TraceContext{}.Inject(ctx, carrier)
//		return carrier["traceparent"]
//	}
func WithTraceparent(traceparent func(ctx context.Context) string) Option {
	return func(c *conns) { c.traceparent = traceparent }
}

// Dial returns a client for the cluster at the given endpoints. Each is a node's host:port, without
// a scheme; the port is required. Enclose IPv6 addresses in brackets. An empty host means the local
// machine. With [WithDialer], an endpoint is any string that the dialer accepts.
//
// Dial does not wait for a connection, so it fails only for invalid arguments, with an
// [*lease.InvalidError], or for unreadable certificates. The client discovers the other nodes in the
// background, even while it is idle. List several, so that it can start while one is down.
func Dial(endpoints []string, options ...Option) (*Client, error) {
	c, err := newConns(endpoints, options)
	if err != nil {
		return nil, err
	}
	if !c.endpointsOnly {
		c.background.Go(c.discoverLoop)
	}
	return &Client{conns: c}, nil
}

// Close closes the connections, and flushes the log for up to a second. Calls in progress fail.
func (c *Client) Close() error { return c.conns.close() }

// Acquire implements [lease.Store]. All attempts share the request's ID, or a random one if it has
// none. The cluster grants a key at most once per ID. If the response to a grant is lost, and the lease ends
// before a retry finds it, a call with a random ID continues with a new one.
//
// A call with a Wait sends long polls on separate connections, so that they do not delay renewals.
// After a leader change, it rejoins the queue at a position based on the time it has waited. If ctx
// is canceled during the wait, the error is [lease.ErrOutcomeUnknown]; a lease granted at that
// moment is released by the cluster, or expires. A context deadline shortens the wait instead, so
// the outcome is known as long as the cluster responds.
func (c *Client) Acquire(ctx context.Context, req lease.AcquireRequest) (lease.Result, error) {
	a := acquireCall{req: req, generatedID: req.RequestID == ""}
	if a.generatedID {
		a.req.RequestID = rand.Text()
	}
	if req.Wait != 0 {
		return c.wait(ctx, a)
	}
	return c.acquire(ctx, a)
}

// acquireCall is an acquire and the state of its request ID.
type acquireCall struct {
	req         lease.AcquireRequest
	generatedID bool  // the request ID was generated here and can be replaced
	unknownErr  error // error of an attempt that may have been granted, or nil
}

// acquire is Acquire without a wait.
func (c *Client) acquire(ctx context.Context, a acquireCall) (lease.Result, error) {
	req := a.req
	p, err := wire.AcquireToProto(req)
	if err != nil {
		return lease.Result{}, err
	}

	r := &rpc[*leasepb.Result]{
		operation:  operationOf(lease.OpAcquire, req.Key),
		onAttempt:  req.OnAttempt,
		unknownErr: a.unknownErr,
		do:         method(service.Acquire, p),
	}
	for {
		earlierUnknownErr := r.unknownErr
		result, err := mutate(ctx, c, r, req.Clock)

		// Detect a grant that ended before the caller saw it: an attempt got no response, and its retry was answered
		// with "lost". That attempt was either before this loop (a.unknownErr), or in mutate(), which has then replaced
		// r.unknownErr.
		hadUnknownOutcome := a.unknownErr != nil || !errors.Is(earlierUnknownErr, r.unknownErr)
		missedGrant := lease.CodeOf(err) == lease.CodeLost && hadUnknownOutcome
		if !missedGrant || !a.generatedID {
			return result, err
		}

		// The request ID cannot be granted again, so start over with a new one.
		p.RequestId = rand.Text()
		a.unknownErr = nil
	}
}

// Renew implements [lease.Store].
func (c *Client) Renew(ctx context.Context, req lease.RenewRequest) (lease.Result, error) {
	p, err := wire.RenewToProto(req)
	if err != nil {
		return lease.Result{}, err
	}
	return mutate(ctx, c, &rpc[*leasepb.Result]{
		operation: operationOf(lease.OpRenew, req.Key),
		onAttempt: req.OnAttempt,
		do:        method(service.Renew, p),
	}, req.Clock)
}

// Release implements [lease.Store].
func (c *Client) Release(ctx context.Context, req lease.ReleaseRequest) (lease.Result, error) {
	if err := req.Validate(); err != nil {
		return lease.Result{}, err
	}
	p := wire.ReleaseToProto(req)
	return mutate(ctx, c, &rpc[*leasepb.Result]{
		operation: operationOf(lease.OpRelease, req.Key),
		do:        method(service.Release, p),
	}, nil)
}

// Forget implements [lease.Store].
func (c *Client) Forget(ctx context.Context, req lease.ForgetRequest) (lease.Result, error) {
	if err := req.Mutation().Validate(); err != nil {
		return lease.Result{}, err
	}
	p := wire.ForgetToProto(req)
	return mutate(ctx, c, &rpc[*leasepb.Result]{
		operation: operationOf(lease.OpForget, req.Key),
		do:        method(service.Forget, p),
	}, nil)
}

// BatchRenew implements [lease.Store]. It retries only if the whole call fails; the caller handles
// failures of individual renewals.
func (c *Client) BatchRenew(ctx context.Context, reqs []lease.RenewRequest) ([]lease.Outcome, error) {
	p := &leasepb.BatchRenewRequest{Renewals: make([]*leasepb.RenewRequest, len(reqs))}
	invalid := make([]error, len(reqs))
	for i, req := range reqs {
		p.Renewals[i], invalid[i] = wire.RenewToProto(req)
		if invalid[i] != nil {
			p.Renewals[i] = &leasepb.RenewRequest{} // a placeholder, whose outcome will be invalid[i]
		}
	}

	return mutateBatch(ctx, c, &rpc[*leasepb.BatchResponse]{
		operation: wire.BatchOperation{Name: "renew", Leases: len(reqs)},
		do:        method(service.BatchRenew, p),
		hedges:    &c.conns.batchHedges,
		weight:    len(reqs) / renewalsPerWeight, // a larger batch is repeated less often
		onAttempt: func(err error) {
			for _, req := range reqs {
				if req.OnAttempt != nil {
					req.OnAttempt(err)
				}
			}
		},
	}, invalid, reqs...)
}

// BatchRelease implements [lease.Store]. It is retried like BatchRenew.
func (c *Client) BatchRelease(ctx context.Context, reqs []lease.ReleaseRequest) ([]lease.Outcome, error) {
	p := &leasepb.BatchReleaseRequest{Releases: make([]*leasepb.ReleaseRequest, len(reqs))}
	invalid := make([]error, len(reqs))
	for i, req := range reqs {
		p.Releases[i] = wire.ReleaseToProto(req)
		invalid[i] = req.ValidateInBatch()
		if invalid[i] != nil {
			p.Releases[i] = &leasepb.ReleaseRequest{} // a placeholder, as in BatchRenew
		}
	}
	return mutateBatch(ctx, c, &rpc[*leasepb.BatchResponse]{
		operation: wire.BatchOperation{Name: "release", Leases: len(reqs)},
		do:        method(service.BatchRelease, p),
	}, invalid)
}

// Get implements [lease.Store].
func (c *Client) Get(ctx context.Context, req lease.GetRequest) (lease.Result, error) {
	if err := lease.ValidateKey(req.Key); err != nil {
		return lease.Result{}, err
	}
	p := wire.GetToProto(req)
	r := &rpc[*leasepb.Result]{
		operation: wire.OperationName{Name: "get", Key: req.Key},
		do:        method(service.Get, p),
	}
	resp, err := read(ctx, c, req.Consistency, r)
	if err != nil {
		return lease.Result{}, err
	}
	result, err := wire.ResultFromProto(resp)
	return result, r.malformed(err)
}

// List implements [lease.Store].
func (c *Client) List(ctx context.Context, req lease.ListRequest) (lease.ListPage, error) {
	p, err := wire.ListToProto(req)
	if err != nil {
		return lease.ListPage{}, err
	}
	r := &rpc[*leasepb.ListResponse]{
		operation: wire.OperationName{Name: "list", Key: req.Prefix},
		do:        method(service.List, p),
	}
	resp, err := read(ctx, c, req.Consistency, r)
	if err != nil {
		return lease.ListPage{}, err
	}
	page, err := wire.ListPageFromProto(resp)
	return page, r.malformed(err)
}

// History implements [lease.Store].
func (c *Client) History(ctx context.Context, req lease.HistoryRequest) (lease.HistoryPage, error) {
	p, err := wire.HistoryToProto(req)
	if err != nil {
		return lease.HistoryPage{}, err
	}
	r := &rpc[*leasepb.HistoryResponse]{
		operation: wire.OperationName{Name: "history", Key: cmp.Or(req.Key, req.Prefix)},
		do:        method(service.History, p),
	}
	resp, err := read(ctx, c, req.Consistency, r)
	if err != nil {
		return lease.HistoryPage{}, err
	}
	page, err := wire.HistoryPageFromProto(resp)
	return page, r.malformed(err)
}
