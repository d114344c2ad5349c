package client

import (
	"context"
	"net"
	"sync"
	"time"

	"google.golang.org/grpc/resolver"
)

// lookupTimeout is how long a new connection waits for DNS before it uses the last known addresses.
const lookupTimeout = 100 * time.Millisecond

// nameCache wraps gRPC's DNS resolver, and remembers the last result for each name. When DNS is down, an
// existing gRPC connection keeps its addresses, but a new one would have none, and a broken connection is
// replaced by a new one. So all connections of a client share this cache as a fallback. It is safe for concurrent use.
type nameCache struct {
	resolver.Builder
	system *net.Resolver // for refresh
	last   sync.Map      // from name:port to resolver.State
}

func newNameCache() *nameCache {
	return &nameCache{Builder: resolver.Get("dns"), system: net.DefaultResolver}
}

// refresh looks up addr, and remembers the result if there is one.
func (n *nameCache) refresh(ctx context.Context, addr string) {
	host, port, _ := net.SplitHostPort(addr) // the lookup fails if it is malformed
	// Unlike LookupHost, this returns as soon as ctx is canceled.
	ips, err := n.system.LookupIPAddr(ctx, host)
	if err != nil {
		return
	}
	var state resolver.State
	for _, ip := range ips {
		state.Addresses = append(state.Addresses, resolver.Address{Addr: net.JoinHostPort(ip.String(), port)})
	}
	n.last.Store(addr, state)
}

// Build implements [resolver.Builder].
func (n *nameCache) Build(
	target resolver.Target, conn resolver.ClientConn, options resolver.BuildOptions,
) (resolver.Resolver, error) {
	r := &cachedResolver{ClientConn: conn, cache: n, addr: target.Endpoint()}
	var err error
	r.Resolver, err = n.Builder.Build(target, r, options)
	if err != nil {
		return nil, err
	}
	r.timer = time.AfterFunc(lookupTimeout, r.fallBack)
	return r, nil
}

// cachedResolver sits between the DNS resolver and one connection, and poses as each to the other. If the first
// lookup fails or is slow, it gives the connection the cached addresses. The lookup continues, and its result
// replaces them.
type cachedResolver struct {
	resolver.Resolver   // the DNS resolver
	resolver.ClientConn // the connection
	cache               *nameCache
	addr                string
	timer               *time.Timer

	mu       sync.Mutex
	resolved bool // the connection has been given addresses
}

// UpdateState is called by the DNS resolver with the result of a lookup.
func (r *cachedResolver) UpdateState(state resolver.State) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.resolved = true
	r.cache.last.Store(r.addr, state)
	return r.ClientConn.UpdateState(state)
}

// ReportError is called by the DNS resolver when a lookup fails.
func (r *cachedResolver) ReportError(err error) {
	r.fallBack()
	r.ClientConn.ReportError(err)
}

// fallBack gives the connection the cached addresses, if it has none yet.
func (r *cachedResolver) fallBack() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if state, known := r.cache.last.Load(r.addr); known && !r.resolved {
		r.resolved = true
		_ = r.ClientConn.UpdateState(state.(resolver.State)) // the DNS resolver retries anyway
	}
}

// Close does not wait for the DNS resolver, which cannot interrupt a query, and would block until that times out. A
// closed connection ignores the result.
func (r *cachedResolver) Close() {
	r.timer.Stop()
	go r.Resolver.Close()
}
