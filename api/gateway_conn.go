package api

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http"

	"github.com/leasenode/leasenode/api/internal/sendbudget"
	"github.com/leasenode/leasenode/internal/base/connlimit"
)

// This file sets up the connections of the HTTP API. The [Port] peeks at the first bytes of each connection, and
// passes those for the HTTP server to [Gateway.open].
//
// They get the same wrappers as gRPC connections: two that count their memory against the node's budgets and,
// with TLS, an [anonymousConn], which limits a client until it has authenticated.

// gatewayConn is an HTTP connection. [Gateway.Begin] builds a [clientConn] from it for each request, because
// that is what the interceptors expect.
type gatewayConn struct {
	net.Conn
	responses *sendbudget.ResponseConn
	owner     *connOwner
	// Both are nil without TLS.
	anonymous *anonymousConn
	tls       *tls.ConnectionState
}

// sendBufferBytes limits the kernel's send buffer. A response counts against a budget until it is written to
// the socket. By default, the kernel accepts several MiB even if the client reads nothing, which would escape
// the budget. gRPC needs no such setting, because its flow control stops the writes.
const sendBufferBytes = 128 << 10

// open returns raw as a connection for the HTTP server that counts against the node's budgets. It
// runs the TLS handshake unless config is nil.
func (g *Gateway) open(raw *peekedConn, config *tls.Config) net.Conn {
	if buffered, ok := raw.Conn.(interface{ SetWriteBuffer(bytes int) error }); ok {
		_ = buffered.SetWriteBuffer(sendBufferBytes) // a closed connection fails again on use
	}
	responses := g.shared.responses.Wrap(raw)
	budget := g.shared.budget.Wrap(responses, clientName("", raw.RemoteAddr()))
	conn := &gatewayConn{Conn: budget, responses: responses, owner: &connOwner{raw: raw, budget: budget}}
	if config == nil {
		return conn
	}

	secured := tls.Server(budget, config)
	if err := g.shared.handshake(raw, secured.Handshake); err != nil {
		abandonHandshake(raw, err)
		return secured // the HTTP server gets the same error, and tells a plaintext client to use HTTPS
	}

	conn.anonymous = newAnonymousConn(secured, connlimit.Of(raw))
	conn.tls = new(secured.ConnectionState())
	conn.Conn = conn.anonymous
	return conn
}

// abandonHandshake discards the input of a connection whose TLS handshake has failed with err. It reads nothing more
// from a client that spoke plaintext, which the HTTP server will tell to use HTTPS.
func abandonHandshake(raw *peekedConn, err error) {
	// raw.first has the bytes that the Port has peeked at: the ClientHello. If the port's CPU limit has
	// rejected the handshake before it began, they are still there, and the HTTP server would compute the
	// handshake after all.
	raw.first = nil
	if _, plaintext := errors.AsType[tls.RecordHeaderError](err); plaintext {
		return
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
