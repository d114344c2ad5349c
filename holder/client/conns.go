package client

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/holder/internal/clock"
	"github.com/leasenode/leasenode/holder/internal/retry"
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
	waits        atomic.Int64       // counts the acquires that are waiting for their keys
	pacer        *retry.Pacer       // spaces the requests ("polls") of those acquires while the cluster is overloaded

	// To "hedge" a call is to send it to a second node if the first is slow. Each kind of call has its own policy.
	hedges        hedgePolicy // for ordinary calls
	batchHedges   hedgePolicy // for batches of renewals
	sessionHedges hedgePolicy // for sessions

	lifetime   context.Context // ends with close
	end        context.CancelFunc
	background sync.WaitGroup

	mu           sync.Mutex // guards the fields below
	closed       bool
	members      memberList
	leader       leaderSearch
	currentLinks map[string]*link       // by address, the connection for calls other than polls and watches
	links        map[*link]struct{}     // currentLinks, plus any other link with a call in progress
	longConns    map[string][]*longConn // by address, the connections for polls and watches
	checking     map[string]bool        // the addresses whose connections are being checked
}

// errClientClosed is the error of calls after Close.
var errClientClosed = fmt.Errorf("the client is closed: %w", lease.ErrUnavailable)

func newConns(endpoints []string, options []Option) (*conns, error) {
	c := &conns{
		pacer:        retry.NewPacer(),
		endpoints:    endpoints,
		currentLinks: map[string]*link{},
		links:        map[*link]struct{}{},
		longConns:    map[string][]*longConn{},
		leader:       newLeaderSearch(),
		dialer:       dialer{names: newNameCache(), proxy: http.ProxyFromEnvironment},
		checking:     map[string]bool{},
	}
	c.lifetime, c.end = context.WithCancel(context.Background())
	c.availability.Log = logqueue.New(nil)
	c.clock = clock.New()
	for _, option := range options {
		option(c)
	}

	if err := errors.Join(c.validateEndpoints(), c.pin.validate(), c.loadCredentials()); err != nil {
		c.end()
		return nil, err
	}
	for _, addr := range endpoints { // c is not shared yet, so no lock is needed
		if _, err := c.linkLocked(addr); err != nil {
			return nil, errors.Join(err, c.close())
		}
	}
	c.resolveAhead(endpoints)
	return c, nil
}

// validateEndpoints returns an error for the first malformed endpoint. The port is required, since
// no node listens on gRPC's default.
func (c *conns) validateEndpoints() error {
	if len(c.endpoints) == 0 {
		return &lease.InvalidError{
			Field:   "endpoints",
			Problem: "is empty",
			Limit:   "the addresses of one or more nodes, host:port each",
		}
	}

	for _, addr := range c.endpoints {
		forDialer := c.dialer.custom != nil && addr != "" // a custom dialer has its own syntax
		if !forDialer && !isHostPort(addr) {
			return &lease.InvalidError{
				Field:   "endpoints",
				Problem: fmt.Sprintf("has %.80q", addr),
				Limit:   "host:port each, with a port from 1 to 65535, as in 10.0.0.1:7201",
			}
		}
	}
	return nil
}

// isHostPort reports whether addr has the form host:port. The port is a number or the name of a service.
func isHostPort(addr string) bool {
	_, port, err := net.SplitHostPort(addr)
	if err != nil || strings.ContainsAny(addr, "/ ") {
		return false
	}
	isName := strings.Trim(port, "0123456789") != ""
	if isName {
		return true
	}
	number, err := strconv.ParseUint(port, 10, 16)
	return err == nil && number != 0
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
	links, long := c.links, c.longConns
	c.closed = true
	c.currentLinks = nil
	c.links = nil
	c.longConns = nil
	c.mu.Unlock()

	var err error
	for l := range links {
		err = errors.Join(err, l.conn.Close())
	}
	for _, conns := range long {
		for _, l := range conns {
			err = errors.Join(err, l.Close())
		}
	}
	return err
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
