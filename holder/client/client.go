package client

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"log/slog"
	"net"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/internal/base/logqueue"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// Client is a connection to a cluster. It implements [lease.Store] and [lease.Watcher]. Its
// methods are safe for concurrent use.
//
// A call is retried until a node has answered it or its context ends. A slow attempt stays open
// while another goes to the next node, and the first success wins. If a mutation may have
// been done by then, the error is [lease.ErrOutcomeUnknown]; if it certainly was not,
// [lease.ErrUnavailable].
//
// A client stays with one cluster: see [WithClusterID]. It skips the nodes of other clusters, and
// returns a [*lease.WrongClusterError] if it finds no others. Once it has detected a rollback, all
// lease operations fail with a [*lease.RolledBackError] until the cluster is restored.
type Client struct {
	conns *conns
}

var _ lease.Store = (*Client)(nil)

// Option configures a client.
type Option func(*conns)

// WithFixedEndpoints restricts the client to its endpoints: it ignores the addresses that
// nodes announce. Use it where clients cannot reach those. Every node forwards to the leader
// what it cannot do itself.
func WithFixedEndpoints() Option { return func(c *conns) { c.fixed = true } }

// WithDialer makes the client connect with dial, which gets the address as the endpoints or
// the nodes spell it. Use it for proxies and simulated networks.
func WithDialer(dial func(ctx context.Context, addr string) (net.Conn, error)) Option {
	return func(c *conns) { c.dial = dial }
}

// WithClock sets the clock that measures how much of a lease is used up when an Acquire that
// has waited returns. It counts only if the request names no clock: see
// [lease.AcquireRequest.Wait]. The default is that of NewClock in package holder, which goes
// on while the machine sleeps.
func WithClock(clock lease.Clock) Option { return func(c *conns) { c.clock = clock } }

// WithLogger sets the client's logger. By default, warnings go to [slog.Default]. To log nothing,
// use [slog.DiscardHandler].
//
// The client warns when no node has served its calls for about 5 s, with the addresses and the
// latest error. It repeats the warning rarely, and logs when a node serves again. For a watch or an
// observation this is the only sign of an outage. A Holder also logs the outages of its own calls.
//
// Records pass through a bounded queue, so a blocked logger never delays a call.
func WithLogger(logger *slog.Logger) Option {
	return func(c *conns) { c.availability.Log = logqueue.New(logger) }
}

// WithTraceparent has the nodes trace the calls of the client. With each call they get what
// traceparent returns for its context: the header of that name of W3C Trace Context, which says
// to which span the call belongs, or "" for a call that nobody traces. It is called for each
// try, and has to be safe for concurrent use. With OpenTelemetry it is
//
//	func(ctx context.Context) string {
//		carrier := propagation.MapCarrier{}
//		propagation.TraceContext{}.Inject(ctx, carrier)
//		return carrier["traceparent"]
//	}
func WithTraceparent(traceparent func(ctx context.Context) string) Option {
	return func(c *conns) { c.traceparent = traceparent }
}

// Dial returns a client of a cluster. The endpoints are the addresses of its nodes, in any order,
// as host:port. The host is a name or an address, in brackets for IPv6, and may be empty for this
// machine. There is neither a default port nor a scheme. With [WithDialer] an endpoint is
// whatever dial accepts.
//
// Dial does not connect: the first call does. It fails only for malformed endpoints, with an
// [*lease.InvalidError] of the field "endpoints", for a malformed cluster ID, and for unreadable
// certificates.
func Dial(endpoints []string, options ...Option) (*Client, error) {
	c, err := newConns(endpoints, options)
	if err != nil {
		return nil, err
	}
	return &Client{conns: c}, nil
}

// Close closes the connections, and flushes the log for up to a second. Calls in progress fail.
func (c *Client) Close() error { return c.conns.close() }

// Acquire implements [lease.Store]. All tries of a call have one request id: that of the
// request, or else a random one. If the answer to a random one was lost, and its lease has
// ended since, the call continues under a new id: the caller never held that lease.
//
// A call with a Wait sends polls. They have connections of their own, so that they do not delay
// renewals. When the leader changes, the call joins the queue of the new one, at the position
// that its waiting time gives it. If ctx is cancelled during the wait, the error is
// [lease.ErrOutcomeUnknown], since the key may be granted at that moment; the cluster then
// releases it. A deadline of ctx shortens the wait instead, so that the outcome is known if the
// cluster answers.
func (c *Client) Acquire(ctx context.Context, req lease.AcquireRequest) (lease.Result, error) {
	a := acquireAttempt{req: req, ownRequestID: req.RequestID == ""}
	if a.ownRequestID {
		a.req.RequestID = rand.Text()
	}
	if req.Wait != 0 {
		return c.wait(ctx, a)
	}
	return c.acquire(ctx, a)
}

// acquireAttempt is an acquire, and what is known of its request id.
type acquireAttempt struct {
	req          lease.AcquireRequest
	ownRequestID bool  // the request id was made here, and can be replaced
	unknown      error // of a try that may have been granted, and its answer lost; or nil
}

// acquire is Acquire without a wait.
func (c *Client) acquire(ctx context.Context, a acquireAttempt) (lease.Result, error) {
	req := a.req
	p, err := wire.AcquireToProto(req)
	if err != nil {
		return lease.Result{}, err
	}
	r := &rpc[*leasepb.AcquireResponse]{
		operation: operationOf(lease.OpAcquire, req.Key), onTry: req.OnAttempt, unknown: a.unknown,
		do: method(service.Acquire, p),
	}
	for {
		before := r.unknown
		result, err := mutate(ctx, c, r, req.Clock)
		if lease.CodeOf(err) != lease.CodeLost || !a.ownRequestID || a.unknown == nil && errors.Is(before, r.unknown) {
			return result, err
		}
		p.RequestId, a.unknown = []byte(rand.Text()), nil
	}
}

// Renew implements [lease.Store].
func (c *Client) Renew(ctx context.Context, req lease.RenewRequest) (lease.Result, error) {
	p, err := wire.RenewToProto(req)
	if err != nil {
		return lease.Result{}, err
	}
	return mutate(ctx, c, &rpc[*leasepb.RenewResponse]{
		operation: operationOf(lease.OpRenew, req.Key), onTry: req.OnAttempt,
		do: method(service.Renew, p),
	}, req.Clock)
}

// Release implements [lease.Store].
func (c *Client) Release(ctx context.Context, req lease.ReleaseRequest) (lease.Result, error) {
	p := wire.ReleaseToProto(req)
	return mutate(ctx, c, &rpc[*leasepb.ReleaseResponse]{
		operation: operationOf(lease.OpRelease, req.Key),
		do:        method(service.Release, p),
	}, nil)
}

// Forget implements [lease.Store].
func (c *Client) Forget(ctx context.Context, req lease.ForgetRequest) (lease.Result, error) {
	p := wire.ForgetToProto(req)
	return mutate(ctx, c, &rpc[*leasepb.ForgetResponse]{
		operation: operationOf(lease.OpForget, req.Key),
		do:        method(service.Forget, p),
	}, nil)
}

// BatchRenew implements [lease.Store]. The batch is retried only if the call failed as a
// whole. The caller handles the failures of single renewals.
func (c *Client) BatchRenew(ctx context.Context, reqs []lease.RenewRequest) ([]lease.Outcome, error) {
	p := &leasepb.BatchRenewRequest{Renewals: make([]*leasepb.RenewRequest, len(reqs)), Compact: true}
	invalid := make([]error, len(reqs))
	for i, req := range reqs {
		p.Renewals[i], invalid[i] = wire.RenewToProto(req)
		if invalid[i] != nil { // what cannot be encoded keeps its index
			p.Renewals[i] = &leasepb.RenewRequest{}
		}
	}
	if retry.Bulk(len(reqs)) {
		defer c.startCanary(ctx, p.Renewals[0])()
	}
	outcomes, err := mutateBatch(ctx, c, &rpc[*leasepb.BatchRenewResponse]{
		operation: wire.BatchOperation{Name: "renew", Leases: len(reqs)},
		do:        method(service.BatchRenew, p),
		bulk:      retry.Bulk(len(reqs)),
		onTry: func(err error) {
			for _, req := range reqs {
				if req.OnAttempt != nil {
					req.OnAttempt(err)
				}
			}
		},
	}, func(p *leasepb.BatchRenewResponse) ([]lease.Outcome, error) {
		return wire.RenewalsFromProto(p, reqs)
	}, reqs...)
	if err != nil {
		return nil, err
	}
	for i, err := range invalid {
		if err != nil {
			outcomes[i] = lease.Outcome{Err: err}
		}
	}
	return outcomes, nil
}

// BatchRelease implements [lease.Store]. It is retried like BatchRenew.
func (c *Client) BatchRelease(ctx context.Context, reqs []lease.ReleaseRequest) ([]lease.Outcome, error) {
	p := &leasepb.BatchReleaseRequest{Releases: make([]*leasepb.ReleaseRequest, len(reqs))}
	for i, req := range reqs {
		p.Releases[i] = wire.ReleaseToProto(req)
	}
	return mutateBatch(ctx, c, &rpc[*leasepb.BatchReleaseResponse]{
		operation: wire.BatchOperation{Name: "release", Leases: len(reqs)},
		do:        method(service.BatchRelease, p),
	}, func(p *leasepb.BatchReleaseResponse) ([]lease.Outcome, error) {
		return wire.OutcomesFromProto(p, len(reqs))
	})
}

// Get implements [lease.Store].
func (c *Client) Get(ctx context.Context, req lease.GetRequest) (lease.Result, error) {
	p := wire.GetToProto(req)
	r := &rpc[*leasepb.GetResponse]{
		operation: wire.OperationName{Name: "get", Key: req.Key},
		do:        method(service.Get, p),
	}
	resp, err := read(ctx, c, req.Consistency, r)
	if err != nil {
		return lease.Result{}, err
	}
	result, err := wire.ResultFromProto(resp.GetResult())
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
