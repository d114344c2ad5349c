package proxy

import (
	"context"
	"errors"
	"net"
	"net/http"
	"time"

	"github.com/leasenode/leasenode/internal/base/connlimit"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb"
)

var errTooManyRequests = errors.New("the replica has too many requests in progress for its file descriptor limit")

// newLimits derives the limits on connections and requests from the limit on file descriptors, so that
// clients cannot take the descriptors that databases and renewals need.
func newLimits(c *Config) connlimit.Proxy {
	descriptors := c.system.descriptors
	if c.SQLite != "" && descriptors > 0 {
		descriptors -= tenantdb.DescriptorsFor(c.MaxKeys + spareKeys(c.MaxKeys))
	}
	return connlimit.NewProxy(connlimit.ProxyConfig{Descriptors: descriptors, TLS: c.TLS.Set(), Logger: c.Log})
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
