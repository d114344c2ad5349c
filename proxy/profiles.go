package proxy

import (
	"net"
	"net/http"
	"net/url"
	"strings"

	"github.com/leasenode/leasenode/internal/base/profiles"
)

// serveProfiles serves the profiles until stop is called. They need no credentials, so they have a loopback port of their
// own. The metrics port is often behind a relay, whose requests look like those of a local caller.
func (p *proxy) serveProfiles() (stop func()) {
	listener, err := p.system.listen("tcp", p.system.profilesAddr)
	if err != nil {
		p.Log.Warn("cannot serve profiles", "error", err)
		return func() {}
	}
	p.Log.Info("profiles are available", "url", "http://"+listener.Addr().String()+"/debug/pprof/")
	server := p.newServer("", rejectOtherHosts(profiles.Handler()))
	server.ReadTimeout = p.ClientTimeout
	p.tasks.Go(func() { _ = server.Serve(p.limits.Metrics.Limit(listener)) }) // the clients do not need it
	return func() { _ = server.Close() }
}

// rejectOtherHosts excludes a web page that has pointed its own name at loopback.
func rejectOtherHosts(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !isLoopback(r.Host) {
			http.Error(w, "request the profiles from localhost, on the proxy's host or through a forwarded port", http.StatusForbidden)
			return
		}
		next.ServeHTTP(w, r)
	})
}

// isLoopback reports whether a host or host:port is on loopback, without resolving it.
func isLoopback(address string) bool {
	host := (&url.URL{Host: address}).Hostname()
	return strings.EqualFold(host, "localhost") || net.ParseIP(host).IsLoopback()
}
