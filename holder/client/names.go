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

// nameCache is gRPC's DNS resolver with a memory that a client's connections share. gRPC keeps a
// connection's addresses during a DNS outage, but a failover needs new connections. It is safe for
// concurrent use.
type nameCache struct {
	resolver.Builder
	last sync.Map // from name:port to resolver.State
}

func newNameCache() *nameCache { return &nameCache{Builder: resolver.Get("dns")} }

// refresh looks up addr, and remembers the result if there is one.
func (n *nameCache) refresh(ctx context.Context, addr string) {
	host, port, _ := net.SplitHostPort(addr) // the lookup fails if it is malformed
	ips, err := net.DefaultResolver.LookupHost(ctx, host)
	if err != nil {
		return
	}
	var state resolver.State
	for _, ip := range ips {
		state.Addresses = append(state.Addresses, resolver.Address{Addr: net.JoinHostPort(ip, port)})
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

// cachedResolver sits between the DNS resolver and one connection. The lookup continues after a
// fallback, and its result replaces the cached addresses.
type cachedResolver struct {
	resolver.Resolver
	resolver.ClientConn
	cache *nameCache
	addr  string
	timer *time.Timer

	mu       sync.Mutex
	resolved bool
}

func (r *cachedResolver) UpdateState(state resolver.State) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.resolved = true
	r.cache.last.Store(r.addr, state)
	return r.ClientConn.UpdateState(state)
}

func (r *cachedResolver) ReportError(err error) {
	r.fallBack()
	r.ClientConn.ReportError(err)
}

func (r *cachedResolver) fallBack() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if state, known := r.cache.last.Load(r.addr); known && !r.resolved {
		r.resolved = true
		_ = r.ClientConn.UpdateState(state.(resolver.State)) // the DNS resolver retries anyway
	}
}

func (r *cachedResolver) Close() {
	r.timer.Stop()
	r.Resolver.Close()
}
