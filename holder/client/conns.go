package client

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/keepalive"

	"github.com/leasenode/leasenode/holder/internal/clock"
	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/internal/base/logqueue"
	"github.com/leasenode/leasenode/internal/base/tlsfiles"
	"github.com/leasenode/leasenode/internal/rpc/callstream"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// conns is the shared state of a [Client]: its options, its connections to nodes, and what it knows about
// the cluster. Short calls use a [link], and polls and watches a [longConn]. leader.go tracks the leader,
// and discovery.go the members.
type conns struct {
	endpoints     []string
	endpointsOnly bool // use only the endpoints
	// dial is the function of [WithDialer], or nil for the default dialer.
	dial func(ctx context.Context, addr string) (net.Conn, error)
	// proxy finds the proxy that the default dialer uses.
	proxy func(*http.Request) (*url.URL, error)

	names        *nameCache         // the last known DNS results
	availability retry.Availability // logs outages, and has the client's logger
	clock        lease.Clock        // for requests without a Clock
	tls          tlsfiles.Files
	credentials  credentials.TransportCredentials
	token        tokenSource                      // nil without one
	traceparent  func(ctx context.Context) string // nil if nothing is traced
	pin          pin                              // the cluster that this client is bound to
	// These decide when to hedge ordinary calls, batches of renewals and calls for sessions. They are separate
	// because their latencies differ, and so that one kind cannot use up the hedges of another.
	hedges, batchHedges, sessionHedges hedgePolicy

	pacer                *retry.Pacer  // spaces the polls that an overloaded cluster has rejected
	waits                atomic.Int64  // waiting acquires in progress
	configuredHedgeDelay time.Duration // see WithHedgeDelay
	failFast             atomic.Bool   // see WithFailFast

	mu           sync.Mutex
	currentLinks map[string]*link          // by address, the link that new attempts use
	links        map[*link]struct{}        // all links, including others that still have attempts
	longConns    map[string][]*longConn    // by address
	leader       string                    // the leader's address as last reported, or ""
	nextEndpoint int                       // the endpoint to try while no leader is known
	backoffs     map[string]addressBackoff // the addresses that have recently failed
	respondedAt  map[string]time.Time      // when each address last served a call to the leader
	checking     map[string]bool           // the addresses whose connections are being checked
	closed       bool
	// knownAddrs lists the endpoints and the discovered member addresses, and is nil before discovery.
	// It is copy-on-write.
	knownAddrs []string
	members    map[string]string // the address of each node, by ID
	learnedAt  time.Time         // when a response last triggered a refresh of the members

	lifetime   context.Context // ends with close
	end        context.CancelFunc
	background sync.WaitGroup
}

const (
	// firstAvoid and maxAvoid limit how long an unresponsive address is avoided.
	firstAvoid = time.Second
	maxAvoid   = time.Minute
	// maxLearned limits the discovered addresses. It exceeds the size of any cluster.
	maxLearned = 16
	// maxLongCalls limits the polls and watches per connection. A node accepts 1,000.
	maxLongCalls = 400
)

// errClientClosed is the error of calls after Close.
var errClientClosed = fmt.Errorf("the client is closed: %w", lease.ErrUnavailable)

func newConns(endpoints []string, options []Option) (*conns, error) {
	c := &conns{
		pacer:        retry.NewPacer(),
		endpoints:    endpoints,
		currentLinks: map[string]*link{},
		links:        map[*link]struct{}{},
		longConns:    map[string][]*longConn{},
		backoffs:     map[string]addressBackoff{},
		respondedAt:  map[string]time.Time{},
		checking:     map[string]bool{},
	}
	c.lifetime, c.end = context.WithCancel(context.Background())
	c.availability.Log = logqueue.New(nil)
	c.clock = clock.New()
	c.names = newNameCache()
	c.proxy = http.ProxyFromEnvironment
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
		forDialer := c.dial != nil && addr != "" // a custom dialer has its own syntax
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

// pinned wraps conn so that it accepts responses only from this client's cluster.
func (c *conns) pinned(conn grpc.ClientConnInterface) pinnedConn { return pinnedConn{conn, c} }

// connect returns a new gRPC connection to addr, which dials on first use.
func (c *conns) connect(addr string, options ...grpc.DialOption) (*channel, error) {
	resolver := "dns:///"
	options = append(options, callstream.DialOptions()...)
	if c.dial != nil { // dial gets the address as it is
		resolver = "passthrough:///"
		options = append(options, grpc.WithContextDialer(c.dial))
	} else {
		options = append(options, grpc.WithResolvers(c.names))
	}
	if c.token != nil {
		options = append(options, grpc.WithPerRPCCredentials(c.token))
	}

	ch := &channel{}
	options = append(options,
		// socketRecorder lets ch count the bytes that arrive, to detect a dead connection; see silence.go.
		grpc.WithTransportCredentials(socketRecorder{c.credentials, ch}),
		// If a name has several addresses, shuffle them, so that a new connection can reach another node.
		grpc.WithDefaultServiceConfig(`{"loadBalancingConfig":[{"pick_first":{"shuffleAddressList":true}}]}`),
		// A peer that disappears silently is noticed within 20 s, also on an idle connection.
		// Calls hedge to another node much sooner, so this and the connect timeout can be generous.
		grpc.WithKeepaliveParams(keepalive.ClientParameters{
			Time:                10 * time.Second,
			Timeout:             10 * time.Second,
			PermitWithoutStream: true,
		}),
		grpc.WithConnectParams(grpc.ConnectParams{
			Backoff: backoff.Config{
				BaseDelay:  50 * time.Millisecond,
				Multiplier: 1.6,
				Jitter:     0.2,
				MaxDelay:   time.Second,
			},
			MinConnectTimeout: 20 * time.Second,
		}),
	)

	conn, err := grpc.NewClient(resolver+addr, options...)
	if err != nil {
		return nil, fmt.Errorf("dial %q: %w", addr, err)
	}
	ch.ClientConn = conn
	return ch, nil
}

// resolveAhead looks up addrs in the background, to fill the DNS cache. The client may first connect to a node
// during a failover. If DNS is down by then, it needs an address from earlier.
func (c *conns) resolveAhead(addrs []string) {
	for _, addr := range addrs {
		if c.dial == nil && c.proxyFor(addr) == "" {
			c.background.Go(func() { c.names.refresh(c.lifetime, addr) })
		}
	}
}

// proxyFor returns the address, without credentials, of the proxy through which gRPC dials addr, or "".
func (c *conns) proxyFor(addr string) string {
	proxy, err := c.proxy(&http.Request{URL: &url.URL{Scheme: "https", Host: addr}})
	if c.dial != nil || err != nil || proxy == nil {
		return ""
	}
	return proxy.Host
}

// describe returns addr for an error message. It also names any HTTP proxy in between, because a proxy that
// refuses the connection would otherwise look like an outage of the cluster.
func (c *conns) describe(addr string) string {
	if proxy := c.proxyFor(addr); proxy != "" {
		return addr + " through proxy " + proxy + " (set by HTTPS_PROXY; add the nodes to NO_PROXY to bypass it)"
	}
	return addr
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
