package client

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"slices"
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

// conns manages the connections to nodes and tracks the leader.
type conns struct {
	endpoints    []string
	fixed        bool                                                     // use only the endpoints
	dial         func(ctx context.Context, addr string) (net.Conn, error) // nil for the default dialer
	names        *nameCache
	proxy        func(*http.Request) (*url.URL, error) // the proxy that the default dialer uses
	availability retry.Availability
	clock        lease.Clock // for requests without a Clock
	tls          tlsfiles.Files
	credentials  credentials.TransportCredentials
	token        tokenSource                      // nil without one
	traceparent  func(ctx context.Context) string // nil if nothing is traced
	pin          pin
	// Each kind of call has its own latency, and cannot spend the hedge budget of another.
	hedges, batchHedges, sessionHedges hedgePolicy

	pacer      *retry.Pacer  // for waits
	waits      atomic.Int64  // waiting acquires in progress
	hedgeDelay time.Duration // see WithHedgeDelay
	failFast   atomic.Bool   // see WithFailFast

	mu           sync.Mutex
	open         map[string]*link       // the current link of each address
	links        map[*link]struct{}     // also those on trial or draining
	long         map[string][]*longConn // by address
	leader       string                 // the leader's address as last reported, or ""
	nextEndpoint int                    // the endpoint to try while no leader is known
	backoffs     map[string]addressBackoff
	responded    map[string]time.Time // when each address last served a call to the leader
	checking     map[string]bool      // the addresses whose connections are being checked
	closed       bool
	// known lists the endpoints and the discovered member addresses, and is nil before discovery.
	// It is copy-on-write. members maps IDs to addresses.
	known     []string
	members   map[string]string
	learnedAt time.Time

	lifetime   context.Context // ends with close
	end        context.CancelFunc
	background sync.WaitGroup
}

// addressBackoff is the state of an address that recently failed to respond.
type addressBackoff struct {
	failures int
	until    time.Time // until then, others are tried first
}

const (
	// firstAvoid and maxAvoid limit how long an unresponsive address is avoided.
	firstAvoid = time.Second
	maxAvoid   = time.Minute
	// maxLearned limits the discovered addresses. It exceeds the size of any cluster.
	maxLearned = 16
	// maxLongCalls limits the long calls per connection. A node accepts 1,000.
	maxLongCalls = 400
)

// errClientClosed is the error of calls after Close.
var errClientClosed = fmt.Errorf("the client is closed: %w", lease.ErrUnavailable)

func newConns(endpoints []string, options []Option) (*conns, error) {
	c := &conns{pacer: retry.NewPacer(), endpoints: endpoints, open: map[string]*link{}, links: map[*link]struct{}{}, long: map[string][]*longConn{}, backoffs: map[string]addressBackoff{}}
	c.responded, c.checking = map[string]time.Time{}, map[string]bool{}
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
	for _, addr := range endpoints {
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
		return &lease.InvalidError{Field: "endpoints", Problem: "is empty", Limit: "the addresses of one or more nodes, host:port each"}
	}
	for _, addr := range c.endpoints {
		_, port, err := net.SplitHostPort(addr)
		numeric := strings.Trim(port, "0123456789") == ""
		number, outside := strconv.ParseUint(port, 10, 16)
		switch {
		case c.dial != nil && addr != "":
		case err != nil, strings.ContainsAny(addr, "/ "), numeric && (outside != nil || number == 0):
			return &lease.InvalidError{Field: "endpoints", Problem: fmt.Sprintf("has %.80q", addr), Limit: "host:port each, with a port from 1 to 65535, as in 10.0.0.1:7201"}
		}
	}
	return nil
}

func (c *conns) pinned(conn grpc.ClientConnInterface) pinnedConn { return pinnedConn{conn, c} }

// connect makes a connection to addr.
func (c *conns) connect(addr string, options ...grpc.DialOption) (*channel, error) {
	resolver, options := "dns:///", append(options, callstream.DialOptions()...)
	if c.dial != nil { // dial gets the address as it is
		resolver, options = "passthrough:///", append(options, grpc.WithContextDialer(c.dial))
	} else {
		options = append(options, grpc.WithResolvers(c.names))
	}
	if c.token != nil {
		options = append(options, grpc.WithPerRPCCredentials(c.token))
	}
	ch := &channel{}
	conn, err := grpc.NewClient(resolver+addr, append(options,
		grpc.WithTransportCredentials(socketRecorder{c.credentials, ch}),
		// A new connection to a name with several addresses must be able to reach another node.
		grpc.WithDefaultServiceConfig(`{"loadBalancingConfig":[{"pick_first":{"shuffleAddressList":true}}]}`),
		// A peer that disappears silently is noticed within 20 s, also on an idle connection.
		// Calls do not wait for this or for the connect timeout, so both can allow for a slow network.
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: 10 * time.Second, PermitWithoutStream: true}),
		grpc.WithConnectParams(grpc.ConnectParams{
			Backoff:           backoff.Config{BaseDelay: 50 * time.Millisecond, Multiplier: 1.6, Jitter: 0.2, MaxDelay: time.Second},
			MinConnectTimeout: 20 * time.Second,
		}),
	)...)
	if err != nil {
		return nil, fmt.Errorf("dial %q: %w", addr, err)
	}
	ch.ClientConn = conn
	return ch, nil
}

// resolveAhead looks up addrs in the background. Connections are opened on demand, so a standby
// node's name would otherwise be unknown when DNS fails.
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

// describe returns addr for an error message. It names the proxy, whose refusal looks like an outage.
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

// pickLocked returns the address at which a call starts: the leader if it is known.
func (c *conns) pickLocked() string {
	if c.leader != "" {
		return c.leader
	}
	return c.endpointLocked()
}

// endpointLocked returns the next endpoint that has not just failed.
func (c *conns) endpointLocked() string {
	addrs := c.addressesLocked()
	for i := range addrs {
		if addr := addrs[(c.nextEndpoint+i)%len(addrs)]; !c.avoidedLocked(addr) {
			return addr
		}
	}
	return addrs[c.nextEndpoint%len(addrs)]
}

// noteResponse records a response from a node, and its leader hint.
func (c *conns) noteResponse(from string, leader wire.Leader) {
	defer c.learnMembers(from)
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.backoffs, from)
	c.responded[from] = time.Now()
	if c.fixed || !c.useAsLeaderLocked(leader.APIAddr) {
		c.leader = from // it serves: stay with it
	}
}

// silentSince reports whether addr has not responded since t, while the address for new calls has.
func (c *conns) silentSince(addr string, t time.Time) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.responded[addr].Before(t) && c.responded[c.pickLocked()].After(t)
}

// noteFailure records that a node did not serve a call, and follows its leader hint, if any. A node
// that did not respond is avoided for a while even if others report it as the leader, since it may
// be unreachable only from here. Nodes of other clusters are avoided too.
func (c *conns) noteFailure(from string, failed error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if wire.IsServerStatus(failed) && wrongCluster(failed) == nil {
		delete(c.backoffs, from)
	} else {
		c.avoidLocked(from)
	}
	if i := slices.Index(c.addressesLocked(), from); i >= 0 {
		c.nextEndpoint = i + 1
	}
	if c.leader == from {
		c.leader = ""
	}
	if named := wire.LeaderOf(failed).APIAddr; !c.fixed && named != from {
		c.useAsLeaderLocked(named)
	}
}

// useAsLeaderLocked makes addr the leader's address, unless it cannot be used, and reports
// whether it did.
func (c *conns) useAsLeaderLocked(addr string) bool {
	if addr == "" || c.avoidedLocked(addr) {
		return false
	}
	if _, open := c.open[addr]; !open && len(c.open) >= len(c.endpoints)+maxLearned {
		return false
	}
	if _, err := c.linkLocked(addr); err != nil {
		return false
	}
	c.leader = addr
	return true
}

func (c *conns) avoidedLocked(addr string) bool { return time.Now().Before(c.backoffs[addr].until) }

// avoidLocked makes new calls start elsewhere for a while. Calls that fail together count once.
func (c *conns) avoidLocked(addr string) {
	avoid := retry.Backoff{Initial: firstAvoid, Max: maxAvoid, Multiplier: 2, Jitter: 0.1}
	if s := c.backoffs[addr]; !c.avoidedLocked(addr) {
		c.backoffs[addr] = addressBackoff{failures: s.failures + 1, until: time.Now().Add(avoid.Delay(s.failures))}
	}
}

func (c *conns) close() error {
	c.end()
	defer c.availability.Log.Flush()
	defer c.background.Wait()
	c.mu.Lock()
	links, long := c.links, c.long
	c.closed = true
	c.open = nil
	c.links = nil
	c.long = nil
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
