package client

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/keepalive"

	"github.com/leasenode/leasenode/api/callstream"
	"github.com/leasenode/leasenode/api/wire"
	"github.com/leasenode/leasenode/holder/internal/clock"
	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/internal/logqueue"
	"github.com/leasenode/leasenode/internal/tlsfiles"
	"github.com/leasenode/leasenode/lease"
)

// conns has the connections to nodes, by address, and the leader's address.
type conns struct {
	endpoints    []string
	fixed        bool                                                     // use no address but the endpoints
	dial         func(ctx context.Context, addr string) (net.Conn, error) // nil for the system's
	availability retry.Availability
	clock        lease.Clock // for requests that name none
	tls          tlsfiles.Files
	credentials  credentials.TransportCredentials
	token        tokenSource                      // nil without one
	traceparent  func(ctx context.Context) string // nil if nothing is traced
	pin          pin

	mu           sync.Mutex
	open         map[string]*callstream.Conn
	long         map[string][]*longConn // by address
	leader       string                 // the leader's address as last reported, or ""
	nextEndpoint int                    // the endpoint to try while no leader is known
	backoffs     map[string]addressBackoff
	closed       bool
	// known are the endpoints and the addresses of other members; nil until those are learned.
	// It is replaced, and never changed. members are the addresses by id.
	known     []string
	members   map[string]string
	learnedAt time.Time

	lifetime context.Context // ends with close
	end      context.CancelFunc
	learning sync.WaitGroup
}

// addressBackoff is the state of an address that has not answered lately.
type addressBackoff struct {
	failures int
	until    time.Time // until then, others are tried first
}

const (
	// firstAvoid and maxAvoid bound how long an address that gave no answer is avoided.
	firstAvoid = time.Second
	maxAvoid   = time.Minute
	// maxLearned is how many addresses from answers are used next to the endpoints: a
	// cluster has fewer nodes.
	maxLearned = 16
	// maxLongCalls is how many long calls one connection carries: a node takes 1,000.
	maxLongCalls = 400
)

// errClientClosed is the error of calls after Close.
var errClientClosed = fmt.Errorf("the client is closed: %w", lease.ErrUnavailable)

// target is a node to try.
type target struct {
	addr string
	conn grpc.ClientConnInterface
}

func newConns(endpoints []string, options []Option) (*conns, error) {
	c := &conns{endpoints: endpoints, open: map[string]*callstream.Conn{}, long: map[string][]*longConn{}, backoffs: map[string]addressBackoff{}, learnedAt: time.Now()}
	c.lifetime, c.end = context.WithCancel(context.Background())
	c.availability.Log = logqueue.New(nil)
	c.clock = clock.New()
	for _, option := range options {
		option(c)
	}
	if err := errors.Join(c.validEndpoints(), c.pin.validate(), c.openCertificates()); err != nil {
		c.end()
		return nil, err
	}
	for _, addr := range endpoints {
		if _, err := c.conn(addr); err != nil {
			return nil, errors.Join(err, c.close())
		}
	}
	return c, nil
}

// validEndpoints returns an error for the first malformed endpoint. An endpoint without a port
// is one: gRPC would use its default port, which no node has.
func (c *conns) validEndpoints() error {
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

// conn returns the connection to addr, and makes it if there is none.
func (c *conns) conn(addr string) (grpc.ClientConnInterface, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.connLocked(addr)
}

func (c *conns) connLocked(addr string) (grpc.ClientConnInterface, error) {
	if c.closed {
		return nil, errClientClosed
	}
	if conn, ok := c.open[addr]; ok {
		return c.pinned(conn), nil
	}
	under, err := c.connect(addr)
	if err != nil {
		return nil, err
	}
	conn := callstream.Over(under)
	c.open[addr] = conn
	return c.pinned(conn), nil
}

func (c *conns) pinned(conn grpc.ClientConnInterface) pinnedConn { return pinnedConn{conn, c} }

// connect makes a connection to addr.
func (c *conns) connect(addr string, options ...grpc.DialOption) (*grpc.ClientConn, error) {
	resolver, options := "dns:///", append(options, callstream.DialOptions()...)
	if c.dial != nil { // dial gets the address as it is
		resolver, options = "passthrough:///", append(options, grpc.WithContextDialer(c.dial))
	}
	if c.token != nil {
		options = append(options, grpc.WithPerRPCCredentials(c.token))
	}
	conn, err := grpc.NewClient(resolver+addr, append(options,
		grpc.WithTransportCredentials(c.credentials),
		// A peer that disappears silently is noticed within 13 s, also on an idle connection.
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: 3 * time.Second, PermitWithoutStream: true}),
		grpc.WithConnectParams(grpc.ConnectParams{
			Backoff:           backoff.Config{BaseDelay: 50 * time.Millisecond, Multiplier: 1.6, Jitter: 0.2, MaxDelay: time.Second},
			MinConnectTimeout: 2 * time.Second,
		}),
	)...)
	if err != nil {
		return nil, fmt.Errorf("dial %q: %w", addr, err)
	}
	return conn, nil
}

// traced returns ctx with the span that a call under it belongs to.
func (c *conns) traced(ctx context.Context) context.Context {
	if c.traceparent == nil {
		return ctx
	}
	return wire.WithTraceparent(ctx, c.traceparent(ctx))
}

// pick returns the node for the next try: the leader if it is known. It fails only when the
// client is closed.
func (c *conns) pick() (target, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	addr := c.pickLocked()
	conn, err := c.connLocked(addr)
	return target{addr: addr, conn: conn}, err
}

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

// noteAnswer records that the node from has answered, and the leader that it named.
func (c *conns) noteAnswer(from target, leader wire.Leader) {
	defer c.learnMembers(from.addr)
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.backoffs, from.addr)
	if c.fixed || !c.useAsLeaderLocked(leader.APIAddr) {
		c.leader = from.addr // it serves: stay with it
	}
}

// noteFailure records that the node from did not serve a call. If it said so itself, it may
// have named the leader. If it did not answer, it is avoided for a while, even if others name it
// as the leader: only the path from here may be broken. So is a node of another cluster.
func (c *conns) noteFailure(from target, failed error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if wire.Answered(failed) && wrongCluster(failed) == nil {
		delete(c.backoffs, from.addr)
	} else if s := c.backoffs[from.addr]; !c.avoidedLocked(from.addr) { // else one of many calls that failed together
		c.backoffs[from.addr] = addressBackoff{failures: s.failures + 1, until: time.Now().Add(min(firstAvoid<<min(s.failures, 10), maxAvoid))}
	}
	if i := slices.Index(c.addressesLocked(), from.addr); i >= 0 {
		c.nextEndpoint = i + 1
	}
	if c.leader == from.addr {
		c.leader = ""
	}
	if named := wire.LeaderOf(failed).APIAddr; !c.fixed && named != from.addr {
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
	if _, err := c.connLocked(addr); err != nil {
		return false
	}
	c.leader = addr
	return true
}

func (c *conns) avoidedLocked(addr string) bool { return time.Now().Before(c.backoffs[addr].until) }

func (c *conns) close() error {
	c.end()
	defer c.availability.Log.Flush()
	defer c.learning.Wait()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closed = true
	var err error
	for addr, conn := range c.open {
		err = errors.Join(err, conn.Close())
		delete(c.open, addr)
	}
	for addr, conns := range c.long {
		for _, l := range conns {
			err = errors.Join(err, l.conn.Close())
		}
		delete(c.long, addr)
	}
	return err
}
