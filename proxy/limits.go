package proxy

import (
	"context"
	"math"
	"net"
	"net/http"
	"time"

	"github.com/KimMachineGun/automemlimit/memlimit"

	"github.com/leasenode/leasenode/internal/base/connlimit"
	"github.com/leasenode/leasenode/proxy/internal/pace"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb"
)

// memoryLimit returns the bytes of memory of the container, or else of the machine, or 0 if neither is known.
func memoryLimit() int64 {
	limit, err := memlimit.ApplyFallback(memlimit.FromCgroup, memlimit.FromSystem)()
	if err != nil {
		return 0
	}
	return int64(min(limit, math.MaxInt64))
}

// newLimits derives the limits on connections and requests from those on file descriptors and memory, so that
// clients cannot take what databases and renewals need.
func newLimits(c *Config) connlimit.Proxy {
	descriptors := c.system.descriptors
	if c.SQLite != "" && descriptors > 0 {
		descriptors -= tenantdb.DescriptorsFor(c.MaxKeys + spareKeys(c.MaxKeys))
	}
	return connlimit.NewProxy(connlimit.ProxyConfig{
		Descriptors: descriptors,
		Memory:      c.system.memory,
		Logger:      c.Log,
	})
}

// limitClients applies the limits of --listen.
func (p *proxy) limitClients(l net.Listener) net.Listener {
	paced := &pace.Listener{Listener: l, Accepts: p.admission.accepts, Reads: p.admission.reads, TLS: p.TLS.Set()}
	return p.limits.Clients.Limit(paced)
}

// measureBacklog reports whether new connections are piling up. interval is the time since the previous call.
func (p *proxy) measureBacklog(interval time.Duration) bool {
	return p.admission.accepts.TakeWaited() > interval/2
}

// newMetricsServer returns the server of --metrics-addr.
//
// That port needs no authentication, so it is rate-limited. Each client address has a budget of CPU time, to which
// every request is charged, and a scrape costs extra. A request over the budget waits, or is dropped.
func (p *proxy) newMetricsServer() *http.Server {
	type limitedKey struct{}
	next := p.metricsHandler()
	server := p.newServer(p.MetricsAddr, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var cost time.Duration
		if r.URL.Path == "/metrics" {
			cost = connlimit.ScrapeCost
		}
		conn := r.Context().Value(limitedKey{}).(*connlimit.Conn)
		paid := conn.ChargeRequest(cost)
		if !paid {
			panic(http.ErrAbortHandler)
		}
		next.ServeHTTP(w, r)
	}))
	server.ConnContext = func(ctx context.Context, conn net.Conn) context.Context {
		return context.WithValue(ctx, limitedKey{}, connlimit.Of(conn))
	}
	server.DisableGeneralOptionsHandler = true // it would bypass the charge
	server.ReadTimeout = p.ClientTimeout
	return server
}
