package proxy

import (
	"maps"
	"net/http"
	"net/http/httputil"
	"strconv"
	"strings"
	"unicode"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/proxy/internal/app"
)

// The headers that the proxy adds. The application can trust them, because the proxy removes every header that
// begins with reservedPrefix from a client's request.
const (
	reservedPrefix = "leasenode"

	keyHeader       = "Leasenode-Key"
	epochHeader     = "Leasenode-Epoch"
	forgottenHeader = "Leasenode-Forgotten-At-Epoch" // the application must erase state up to this epoch
	databaseHeader  = "Leasenode-Database"
	eventHeader     = "Leasenode-Event" // "start" or "stop" in a callback, or "alarm"
)

// tenantHeader returns the headers of every request and callback for a key.
func tenantHeader(key string, l *holder.Lease) http.Header {
	return http.Header{
		keyHeader:       {key},
		epochHeader:     {strconv.FormatUint(l.Epoch(), 10)},
		forgottenHeader: {strconv.FormatUint(l.ForgottenAtEpoch(), 10)},
	}
}

// limitUpgrade leaves in the Upgrade header only the first protocol that may pass. With the fixed key, that is any but
// HTTP itself, whose further requests would pass unchecked. With other keys, an unknown protocol could reach several.
func (p *proxy) limitUpgrade(h http.Header) {
	offered := strings.Join(h.Values("Upgrade"), ",")
	h.Del("Upgrade")
	for protocol := range strings.FieldsFuncSeq(offered, func(r rune) bool { return r == ',' || unicode.IsSpace(r) }) {
		if strings.EqualFold(protocol, "websocket") {
			h.Set("Upgrade", "websocket")
			return
		}
		if p.rules.Fixed() != "" && !carriesHTTP(protocol) {
			h.Set("Upgrade", protocol)
			return
		}
	}
}

// carriesHTTP reports whether an upgrade to protocol continues with HTTP. For TLS, see RFC 2817.
func carriesHTTP(protocol string) bool {
	name, _, _ := strings.Cut(strings.ToLower(protocol), "/")
	return name == "http" || name == "tls" || strings.HasPrefix(name, "h2") // also h2c, and drafts such as h2c-14
}

// isUpgrade reports whether r, which has passed [proxy.limitUpgrade], asks for another protocol. The proxy treats any
// such connection as a WebSocket.
func isUpgrade(r *http.Request) bool { return r.Header.Get("Upgrade") != "" }

// rewrite turns the client's request into the one for the application. It changes as little as
// possible, but removes the headers with which a client could mislead the application.
func (e *exchange) rewrite(r *httputil.ProxyRequest) {
	r.Out.URL.Scheme = "http"
	r.Out.URL.Host = e.server().Run().Address()
	h := r.Out.Header
	for name := range h {
		if isReserved(name) || e.couldBeMisread(name, h) {
			delete(h, name)
		}
	}
	if e.hasKey() {
		maps.Copy(h, e.tenant().header)
		h.Set(keyHeader, e.request.originalKey)
	}

	// Keep what a load balancer has reported.
	if h["X-Forwarded-Host"] == nil {
		h.Set("X-Forwarded-Host", r.In.Host)
	}
	if h["X-Forwarded-Proto"] == nil {
		h.Set("X-Forwarded-Proto", e.instance.scheme())
	}
}

// couldBeMisread reports whether the application could take the header name for another one. WSGI and CGI servers
// read Leasenode_Key as Leasenode-Key, for example, and can take SCRIPT_NAME for their own variable. Like nginx, the
// proxy drops such headers. It keeps them in a gRPC request, and if --key names them.
func (e *exchange) couldBeMisread(name string, h http.Header) bool {
	return !isPlainName(name) && !app.IsGRPC(h) && !e.instance.rules.ReadsHeader(name)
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
