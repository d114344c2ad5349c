package api

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http"

	"google.golang.org/grpc/credentials"

	"github.com/leasenode/leasenode/api/internal/sendbudget"
	"github.com/leasenode/leasenode/internal/base/connlimit"
)

// This file sets up the connections of the HTTP API. The [Port] peeks at the first bytes of each connection, and
// passes those for the HTTP server to [Gateway.open].
//
// They get the same limits as gRPC connections. Each limit is a wrapper around the socket, listed here from the inside
// out:
//
//	peekedConn               the socket, with the bytes that the Port has peeked at
//	sendbudget.ResponseConn  limits the memory of ordinary responses that the client has not read
//	sendbudget.Conn          the same, for the pages of listings and for watch messages
//	tls.Conn                 only with TLS
//	anonymousConn            only with TLS; throttles the client until one of its requests is authenticated

// gatewayConn is an HTTP connection. The embedded Conn is its outermost wrapper.
type gatewayConn struct {
	net.Conn
	responses *sendbudget.ResponseConn
	account   *connAccount // charges the connection to an identity, once that is known; has the sendbudget.Conn
	// Both are nil without TLS.
	anonymous *anonymousConn
	tls       *tls.ConnectionState
}

// senderOf describes the sender of r as a [clientConn], because HTTP requests pass through the gRPC interceptors.
func (g *Gateway) senderOf(conn *gatewayConn, r *http.Request) *clientConn {
	caller := &clientConn{
		Conn:      conn.account.metered,
		responses: conn.responses,
		anonymous: conn.anonymous,
		account:   conn.account,
		limiters:  g.shared.limiters,
	}
	if r.TLS != nil {
		caller.certIdentity = identityInHandshake(credentials.TLSInfo{State: *r.TLS})
		caller.uncertified = len(r.TLS.PeerCertificates) == 0
	}
	caller.clientName = clientName(caller.certIdentity, conn.RemoteAddr())
	return caller
}

// sendBufferBytes limits the kernel's send buffer. A response counts against a budget until it is written to
// the socket. By default, the kernel accepts several MiB even if the client reads nothing, which would escape
// the budget. gRPC needs no such setting, because its flow control stops the writes.
const sendBufferBytes = 128 << 10

// open returns raw as a connection for the HTTP server. It runs the TLS handshake unless config is nil.
//
// The result is normally a [*gatewayConn]. After a failed handshake, it is the [*tls.Conn], so that net/http handles
// the failure: net/http repeats the handshake, which fails again, and tells a plaintext client to use HTTPS.
func (g *Gateway) open(raw *peekedConn, config *tls.Config) net.Conn {
	conn := g.meter(raw)
	if config == nil {
		return conn
	}

	secured := tls.Server(conn.Conn, config)
	if err := g.shared.handshake(raw, secured.Handshake); err != nil {
		abandonHandshake(raw, err)
		return secured
	}
	conn.anonymous = newAnonymousConn(secured, connlimit.Of(raw))
	conn.tls = new(secured.ConnectionState())
	conn.Conn = conn.anonymous
	return conn
}

// meter wraps raw so that the responses that its client has not read count against the node's budgets.
func (g *Gateway) meter(raw *peekedConn) *gatewayConn {
	if buffered, ok := raw.Conn.(interface{ SetWriteBuffer(bytes int) error }); ok {
		_ = buffered.SetWriteBuffer(sendBufferBytes) // a closed connection fails again on use
	}
	responses := g.shared.responses.Wrap(raw)
	metered := g.shared.budget.Wrap(responses, clientName("", raw.RemoteAddr()))
	return &gatewayConn{Conn: metered, responses: responses, account: &connAccount{raw: raw, metered: metered}}
}

// abandonHandshake discards the input of a connection whose TLS handshake has failed with err.
func abandonHandshake(raw *peekedConn, err error) {
	// The port limits the CPU time of handshakes. If that limit has rejected this one, the peeked ClientHello is still
	// unread. Drop it, or net/http would perform the handshake after all.
	raw.first = nil
	if _, plaintext := errors.AsType[tls.RecordHeaderError](err); plaintext {
		return // net/http tells this client to use HTTPS
	}

	// Closing a socket with unread input resets the connection. That could hide the TLS alert, which
	// tells the client that its request was not applied. The deadline of the handshake limits this
	// read.
	_, _ = io.CopyN(io.Discard, raw, maxAnonymousBytes)
}

type gatewayConnKey struct{}

// Configure prepares server, which must have its handler, for [Port.HTTP].
//
// TLS is terminated in [Gateway.open], because an [anonymousConn] must see the decrypted frames. So the HTTP server
// sees plaintext connections: it must accept unencrypted HTTP/2, and needs a wrapper that fills in Request.TLS.
func (g *Gateway) Configure(server *http.Server) {
	server.Protocols = &http.Protocols{}
	server.Protocols.SetHTTP1(true)
	server.Protocols.SetUnencryptedHTTP2(true)
	if server.HTTP2 == nil {
		server.HTTP2 = &http.HTTP2Config{}
	}

	server.HTTP2.MaxReceiveBufferPerStream = httpStreamWindow
	// Without pings, a dead client would stay in wait queues.
	server.HTTP2.SendPingTimeout = pingAfter
	server.HTTP2.PingTimeout = pingTimeout
	server.ConnContext = func(ctx context.Context, conn net.Conn) context.Context {
		return context.WithValue(ctx, gatewayConnKey{}, conn)
	}

	next := server.Handler
	server.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r = r.WithContext(r.Context()) // a copy, because a handler must not change its request
		r.TLS = r.Context().Value(gatewayConnKey{}).(*gatewayConn).tls
		if isGRPC(r) {
			g.serveGRPC(w, r)
			return
		}
		next.ServeHTTP(w, r)
	})
}
