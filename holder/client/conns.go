package client

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/holder/internal/clock"
	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/internal/base/address"
	"github.com/leasenode/leasenode/internal/base/logqueue"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// conns is the shared state of a [Client]: its options, its connections to nodes, and what it knows about
// the cluster.
type conns struct {
	// Options, which do not change after newConns.
	endpoints            []string
	endpointsOnly        bool // see WithFixedEndpoints
	dialer               dialer
	clock                lease.Clock                      // for requests without a Clock
	traceparent          func(ctx context.Context) string // nil if nothing is traced
	configuredHedgeDelay time.Duration                    // see WithHedgeDelay

	// State that is safe for concurrent use.
	pin          pin                // the cluster that this client is bound to
	availability retry.Availability // logs outages, and has the client's logger
	failFast     atomic.Bool        // see WithFailFast
	budget       *retry.Budget      // limits all recovery traffic
	standing     atomic.Bool        // the client has held, waited or watched; see standing.go
	longRunning  atomic.Int64       // counts the waits and the watches
	checkDue     chan struct{}      // wakes checkLoop
	passDue      chan struct{}      // wakes standingLoop

	// To "hedge" a call is to send it to a second node if the first is slow. Each kind of call has its own latency.
	hedges        hedgePolicy // for ordinary calls
	batchHedges   hedgePolicy // for batches of renewals
	sessionHedges hedgePolicy // for sessions
	pollHedges    hedgePolicy // for polls, whose latency counts from the end of their length

	lifetime   context.Context // ends with close
	end        context.CancelFunc
	background sync.WaitGroup

	mu      sync.Mutex // guards the fields below
	closed  bool
	members memberList
	leader  leaderSearch
	current map[string][]*link // by address, the links for new calls; no slice is empty
	links   map[*link]struct{} // all links that are not closed
}

func newConns(endpoints []string, options []Option) (*conns, error) {
	c := &conns{
		endpoints: endpoints,
		dialer:    dialer{names: newNameCache(), proxy: http.ProxyFromEnvironment},
		budget:    retry.NewBudget(),
		checkDue:  make(chan struct{}, 1),
		passDue:   make(chan struct{}, 1),
		current:   map[string][]*link{},
		links:     map[*link]struct{}{},
	}
	c.lifetime, c.end = context.WithCancel(context.Background())
	c.availability.Log = logqueue.New(nil)
	c.clock = clock.New()
	for _, option := range options {
		option(c)
	}

	if err := errors.Join(c.parseEndpoints(), c.pin.validate(), c.loadCredentials()); err != nil {
		c.end()
		return nil, err
	}
	for _, addr := range c.endpoints { // c is not shared yet, so no lock is needed
		if _, err := c.linkLocked(addr, 0); err != nil {
			return nil, errors.Join(err, c.close())
		}
	}
	c.resolveAhead(c.endpoints)
	return c, nil
}

// parseEndpoints replaces c.endpoints with the host:port of their items. The port is required, since no node listens
// on gRPC's default.
func (c *conns) parseEndpoints() error {
	forDialer := c.dialer.custom != nil // a custom dialer has its own syntax
	if forDialer {
		c.endpoints = slices.DeleteFunc(slices.Clone(c.endpoints), func(addr string) bool { return addr == "" })
	} else {
		c.endpoints = address.Items(c.endpoints...)
	}
	if len(c.endpoints) == 0 {
		return &lease.InvalidError{
			Field:   "endpoints",
			Problem: "is empty",
			Limit:   "the addresses of one or more nodes, host:port each",
		}
	}
	if forDialer {
		return nil
	}

	scheme := "http"
	if c.dialer.tls.Set() {
		scheme = "https"
	}
	for i, endpoint := range c.endpoints {
		addr, err := address.Endpoint(endpoint, scheme)
		if err != nil {
			problem := fmt.Sprintf("has %.80q", address.Redact(endpoint))
			return &lease.InvalidError{Field: "endpoints", Problem: problem, Limit: err.Error()}
		}
		c.endpoints[i] = addr
	}
	return nil
}

// resolveAhead looks up addrs in the background, to fill the DNS cache. The client may first connect to a node
// during a failover. If DNS is down by then, it needs an address from earlier.
func (c *conns) resolveAhead(addrs []string) {
	for _, addr := range addrs {
		if c.dialer.usesDNS(addr) {
			c.background.Go(func() { c.dialer.names.refresh(c.lifetime, addr) })
		}
	}
}

// traced adds the traceparent header to ctx.
func (c *conns) traced(ctx context.Context) context.Context {
	if c.traceparent == nil {
		return ctx
	}
	return wire.WithTraceparent(ctx, c.traceparent(ctx))
}

func (c *conns) close() error {
	c.end()
	defer c.availability.Log.Flush()
	defer c.background.Wait()
	c.mu.Lock()
	links := c.links
	c.closed = true
	c.current = nil
	c.links = nil
	c.mu.Unlock()
	c.budget.Close()

	var err error
	for l := range links {
		err = errors.Join(err, l.conn.Close())
	}
	return err
}

// pay draws on the budget for the first attempt of a call, unless that is free; see [retry.Purpose].
func (c *conns) pay(ctx context.Context, priority retry.Priority) (payment, error) {
	switch retry.PurposeOf(ctx) {
	case retry.First:
		return payment{priority: priority}, nil
	case retry.Optional: // it duplicates a call, so its response is no sign of recovery, and earns nothing
		if !c.budget.TryTake(retry.Spare) {
			return payment{}, retry.ErrSkipped
		}
		return payment{priority: retry.Spare}, nil
	case retry.Deferred:
		priority = retry.Spare
	}
	if !c.budget.Take(ctx, priority) {
		return payment{}, c.errNoToken()
	}
	return payment{paid: true}, nil
}

// errNoToken returns the error of a call that has ended while it waited for the budget.
func (c *conns) errNoToken() error {
	if latest := c.availability.Latest(); latest != nil {
		return &retry.LastAttemptError{Err: retry.ErrBackingOff, Latest: latest}
	}
	return retry.ErrBackingOff
}

// reward credits the budget for an attempt that the cluster has served.
func (c *conns) reward(p payment) {
	if p.paid {
		c.budget.Recovered()
	} else {
		c.budget.Served()
	}
}

// noteAttempt passes the result of one request to c.availability, which logs outages. It returns true if the node did
// not respond or was unavailable, unless the caller has canceled the request.
func (c *conns) noteAttempt(ctx context.Context, addr string, grpcErr error) (unserved bool) {
	if grpcErr != nil && errors.Is(ctx.Err(), context.Canceled) { // canceled by the caller
		return false
	}
	err := wire.FromCall(grpcErr, wire.Reads)
	if !retry.Unserved(err) {
		c.failFast.Store(false) // WithFailFast applies only until the cluster first serves a call
		c.availability.Served()
		return false
	}
	c.availability.Failed(addr, err)
	return true
}
