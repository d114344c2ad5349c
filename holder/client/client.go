package client

import (
	"cmp"
	"context"
	"log/slog"
	"net"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/base/logqueue"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// Client is a connection to a cluster. It implements [lease.Store] and [lease.Watcher], and is safe
// for concurrent use.
//
// Each call is retried until a node serves it or its context ends. A slow attempt is hedged: it
// stays open while another goes to the next node, and the first success wins. If the context ends,
// the error is [lease.ErrOutcomeUnknown] if a mutation may have been applied, and
// [lease.ErrUnavailable] otherwise.
//
// All retries and hedges of a client share one budget: after a first burst, they add about one request per second
// until the cluster serves one. A client that holds, waits or watches keeps a connection to every node, so that a
// failover needs no handshake. Share one client within a process.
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

// WithFailFast makes a call fail with [lease.ErrUnavailable] as soon as every endpoint refuses connections,
// keeps closing them, is not a gRPC port, or has a node that is not initialized. It suits interactive
// tools. Once the cluster has served a call, the client retries as usual.
func WithFailFast() Option { return func(c *conns) { c.failFast.Store(true) } }

// WithDialer sets the function that opens connections, for example through a proxy or a simulated
// network. It receives endpoints and advertised addresses verbatim.
func WithDialer(dial func(ctx context.Context, addr string) (net.Conn, error)) Option {
	return func(c *conns) { c.dialer.custom = dial }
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

// Dial returns a client for the cluster at the given endpoints. Each is a node's host:port, or a URL
// without a path, whose scheme is https with [WithTLS] and otherwise http. Enclose IPv6 addresses in
// brackets. An empty host means the local machine. A string can list several endpoints, separated by
// commas or white space, as LEASENODE_ENDPOINTS does; empty ones are ignored. With [WithDialer], each
// string is one endpoint, in any form that the dialer accepts.
//
// Dial does not wait for a connection, so it fails only for invalid arguments, with an
// [*lease.InvalidError], for unreadable certificates, or for a malformed token. The client discovers
// the other nodes in the background, even while it is idle. List several, so that it can start while
// one is down.
func Dial(endpoints []string, options ...Option) (*Client, error) {
	c, err := newConns(endpoints, options)
	if err != nil {
		return nil, err
	}
	c.background.Go(c.standingLoop)
	c.background.Go(c.checkLoop)
	if !c.endpointsOnly {
		c.background.Go(c.discoverLoop)
	}
	return &Client{conns: c}, nil
}

// Close closes the connections, and flushes the log for up to a second. Calls in progress fail.
func (c *Client) Close() error { return c.conns.close() }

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
		renews:    true,
		clock:     req.Clock,
	})
}

// Release implements [lease.Store].
func (c *Client) Release(ctx context.Context, req lease.ReleaseRequest) (lease.Result, error) {
	if err := protocol.ValidateRelease(req); err != nil {
		return lease.Result{}, err
	}
	p := wire.ReleaseToProto(req)
	return mutate(ctx, c, &rpc[*leasepb.Result]{
		operation: operationOf(lease.OpRelease, req.Key),
		do:        method(service.Release, p),
	})
}

// Forget implements [lease.Store].
func (c *Client) Forget(ctx context.Context, req lease.ForgetRequest) (lease.Result, error) {
	if err := protocol.MutationOf(req).Validate(); err != nil {
		return lease.Result{}, err
	}
	p := wire.ForgetToProto(req)
	return mutate(ctx, c, &rpc[*leasepb.Result]{
		operation: operationOf(lease.OpForget, req.Key),
		do:        method(service.Forget, p),
	})
}

// Get implements [lease.Store].
func (c *Client) Get(ctx context.Context, req lease.GetRequest) (lease.Result, error) {
	if err := protocol.ValidateKey(req.Key); err != nil {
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
