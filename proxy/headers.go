package proxy

import (
	"net/http"
	"net/http/httputil"
	"strconv"
	"strings"

	"github.com/leasenode/leasenode/holder"
)

// The headers that the proxy adds. Only it can send those that begin with reservedPrefix.
const (
	reservedPrefix = "leasenode"

	keyHeader       = "Leasenode-Key"
	epochHeader     = "Leasenode-Epoch"
	forgottenHeader = "Leasenode-Forgotten-At-Epoch"
	eventHeader     = "Leasenode-Event"
)

// tenantHeader returns the headers of every request and callback for a key.
func tenantHeader(key string, l *holder.Lease) http.Header {
	return http.Header{
		keyHeader:       {key},
		epochHeader:     {strconv.FormatUint(l.Epoch(), 10)},
		forgottenHeader: {strconv.FormatUint(l.ForgottenAtEpoch(), 10)},
	}
}

func isWebSocket(r *http.Request) bool {
	return strings.EqualFold(r.Header.Get("Upgrade"), "websocket")
}

// isForwarded reports whether r claims to come from another proxy.
func isForwarded(r *http.Request) bool { return r.Header["Leasenode-Forwarded"] != nil }

// rewrite changes as little as possible, but removes whatever could pass for a header of the proxy.
func (p *proxy) rewrite(r *httputil.ProxyRequest) {
	r.Out.URL.Scheme, r.Out.URL.Host, r.Out.URL.RawQuery, r.Out.Trailer = "http", p.Upstream, r.In.URL.RawQuery, nil
	h := r.Out.Header
	h["X-Forwarded-For"] = r.In.Header["X-Forwarded-For"]
	r.SetXForwarded()
	for name, values := range r.In.Header {
		switch {
		case name == "Forwarded", name == "X-Forwarded-Host", name == "X-Forwarded-Proto":
			h[name] = values
		case name == "Expect", len(name) >= len(reservedPrefix) && strings.EqualFold(name[:len(reservedPrefix)], reservedPrefix):
			delete(h, name)
		case name == "Upgrade" && !isWebSocket(r.In): // h2c would tunnel unchecked requests
			delete(h, name)
			delete(h, "Connection")
		}
	}
}
