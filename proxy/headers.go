package proxy

import (
	"net/http"
	"net/http/httputil"
	"strconv"
	"strings"
	"unicode"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/internal/base/httponce"
)

// The headers that the proxy adds. The application can trust them, because the proxy removes every header that
// begins with reservedPrefix from a client's request.
const (
	reservedPrefix = "leasenode"

	keyHeader       = "Leasenode-Key"
	epochHeader     = "Leasenode-Epoch"
	forgottenHeader = "Leasenode-Forgotten-At-Epoch" // the application must erase state up to this epoch
	databaseHeader  = "Leasenode-Database"
	eventHeader     = "Leasenode-Event" // "start" or "stop", in a callback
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

// rewrite turns the client's request into the one for the application. It changes as little as
// possible, but removes the headers with which a client could mislead the application.
func (e *exchange) rewrite(r *httputil.ProxyRequest) {
	r.Out.URL.Scheme = "http"
	r.Out.URL.Host = e.instance.Upstream
	r.Out.URL.RawQuery = r.In.URL.RawQuery
	httponce.KeepRawPath(r.Out.URL)
	r.Out.Trailer = nil
	e.setForwardingHeaders(r)
	e.removeUnsafeHeaders(r)
}

// setForwardingHeaders sets Forwarded and the X-Forwarded headers, which ReverseProxy has not copied to r.Out.
func (e *exchange) setForwardingHeaders(r *httputil.ProxyRequest) {
	in, out := r.In.Header, r.Out.Header
	forwardedFor, hasForwardedFor := in["X-Forwarded-For"]
	out["X-Forwarded-For"] = forwardedFor
	r.SetXForwarded() // appends the sender's address, and sets the host and the protocol

	// If the sender is another replica's proxy, leave its address out again. The application then sees the same
	// addresses whichever replica the client has reached.
	if hasForwardedFor && requestOf(e.w).origin == fromPeer {
		out["X-Forwarded-For"] = forwardedFor
	}

	// Keep what the load balancer has reported.
	for _, name := range [...]string{"Forwarded", "X-Forwarded-Host", "X-Forwarded-Proto"} {
		if values, ok := in[name]; ok {
			out[name] = values
		}
	}
}

func (e *exchange) removeUnsafeHeaders(r *httputil.ProxyRequest) {
	out := r.Out.Header
	for name := range r.In.Header {
		switch {
		case name == "Expect", isReserved(name), e.couldBeMisread(name, out):
			delete(out, name)
		case name == "Upgrade" && !isWebSocket(r.In):
			// After an upgrade to HTTP/2, further requests on the connection would pass unchecked.
			delete(out, name)
			delete(out, "Connection")
		}
	}
}

// couldBeMisread reports whether the application could take the header name for another one. WSGI and CGI servers
// read Leasenode_Key as Leasenode-Key, for example, and can take SCRIPT_NAME for their own variable. Like nginx, the
// proxy drops such headers. It keeps them in a gRPC request, and if --key names them.
func (e *exchange) couldBeMisread(name string, h http.Header) bool {
	return !isPlainName(name) && !isGRPC(h) && !e.instance.rules.ReadsHeader(name)
}

func isReserved(name string) bool {
	return len(name) >= len(reservedPrefix) && strings.EqualFold(name[:len(reservedPrefix)], reservedPrefix)
}

// isPlainName reports whether a header's name has only letters, digits and hyphens.
func isPlainName(name string) bool {
	return !strings.ContainsFunc(name, func(c rune) bool {
		return c != '-' && !unicode.IsLetter(c) && !unicode.IsDigit(c)
	})
}
