package api

import (
	"context"
	"io"
	"net"

	"github.com/hashicorp/go-hclog"
	"golang.org/x/time/rate"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"

	"github.com/leasenode/leasenode/api/internal/admission"
	"github.com/leasenode/leasenode/api/internal/sendbudget"
	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/base/connlimit"
)

// clientConn is a client's connection to the API port, with the state that the limits and the
// authorizer need. Handlers find it with [connOf].
type clientConn struct {
	// Conn counts the pages and watch messages that the client has not read yet.
	*sendbudget.Conn
	// responses counts all other unread responses.
	responses *sendbudget.ResponseConn
	// account charges the connection to the limits of a client, once that client has authenticated.
	account *connAccount
	// certIdentity is the name in the client certificate; "" without one.
	certIdentity string
	// clientName is the name under which calls are limited on a node without an access policy: certIdentity or,
	// without a certificate, the client's address.
	clientName string
	// uncertified is set for an HTTPS request without a client certificate.
	uncertified bool
	// anonymous throttles the connection until one of its requests is authenticated. It is nil if the connection needs
	// no further authentication.
	anonymous *anonymousConn
	limiters  *admission.FlowLimiters
	turn      admission.Turn
}

// Read implements [net.Conn]. It paces the reads, so that one client's burst of calls cannot delay other
// clients.
func (c *clientConn) Read(b []byte) (int, error) {
	n, err := c.limiters.PacedRead(c.Conn, b)
	if n > 0 {
		c.limiters.AwaitTurn(&c.turn)
	}
	return n, err
}

// noteHolder is an interceptor that records when a connection's client was last granted or renewed a lease.
func noteHolder(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
	response, err := handle(ctx, req)
	switch req.(type) {
	case *leasepb.AcquireRequest, *leasepb.RenewRequest, *leasepb.BatchRenewRequest, *leasepb.RenewSessionRequest:
		if conn := connOf(ctx); err == nil && conn != nil {
			conn.turn.NoteHolder()
		}
	}
	return response, err
}

// isEvicted reports whether the node has closed the connection because the client left too much unread. c may
// be nil.
func (c *clientConn) isEvicted() bool { return c != nil && (c.Evicted() || c.responses.Evicted()) }

// connCredentials wrap each gRPC connection in a [clientConn]. They are transport credentials
// because gRPC passes the result of their handshake to every call on the connection.
type connCredentials struct {
	credentials.TransportCredentials
	budget    *sendbudget.Budget
	responses *sendbudget.ResponseBudget
	limiters  *admission.FlowLimiters
	logger    hclog.Logger
	// mismatches rate-limits the log messages about TLS misconfiguration.
	mismatches *rate.Sometimes
	hasPolicy  bool
}

// connInfo passes the connection of a call to its handler.
type connInfo struct {
	credentials.AuthInfo
	conn *clientConn
}

// ServerHandshake implements [credentials.TransportCredentials]. It performs the TLS handshake, if the node
// uses TLS, and wraps the result in these layers, from the inside out:
//
//   - [anonymousConn] throttles the connection until it is authenticated. It exists only with an access policy.
//   - [sendbudget.ResponseConn] counts the ordinary responses that the client has not read.
//   - [sendbudget.Conn] does the same for the pages of listings and the messages of watches.
//   - [clientConn] paces the reads.
func (c connCredentials) ServerHandshake(raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	c.limiters.AwaitTurn(&admission.Turn{})
	if connlimit.HungUp(raw) { // after a pause or in an overload, most clients in the backlog have given up
		return nil, nil, io.EOF
	}

	var conn net.Conn
	var info credentials.AuthInfo
	err := c.handshake(raw, func() (err error) {
		conn, info, err = c.TransportCredentials.ServerHandshake(raw)
		return err
	})
	if err != nil {
		return nil, nil, err
	}

	var anonymous *anonymousConn
	if c.hasPolicy {
		anonymous = newAnonymousConn(conn, connlimit.Of(raw))
		conn = anonymous
	} else {
		// Without a policy, there is nothing more to check: either the handshake has required a certificate, or
		// the node has no TLS. Trust lifts the port's limits for unauthenticated connections.
		connlimit.Of(raw).Trust()
	}

	certIdentity := identityInHandshake(info)
	name := clientName(certIdentity, raw.RemoteAddr())
	responses := c.responses.Wrap(conn)
	metered := c.budget.Wrap(responses, name)
	paced := &clientConn{
		Conn:         metered,
		responses:    responses,
		account:      &connAccount{raw: raw, metered: metered},
		certIdentity: certIdentity,
		clientName:   name,
		anonymous:    anonymous,
		limiters:     c.limiters,
	}

	paced.account.chargeTo(name)
	return paced, connInfo{info, paced}, nil
}

// handshake calls run(), which performs the TLS handshake of raw, within the limits of the port.
func (c connCredentials) handshake(raw net.Conn, run func() error) error {
	err := connlimit.Of(raw).Handshake(run)
	if err != nil {
		c.mismatches.Do(func() {
			c.logger.Warn("client TLS handshake failed", "client", raw.RemoteAddr().String(), "error", loggedError(err))
		})
	}
	return err
}

// warnOfTLSMismatch logs a warning if only one side of conn uses TLS, given the client's first byte.
func (c connCredentials) warnOfTLSMismatch(conn net.Conn, first byte) {
	clientUsesTLS := first == tlsRecord
	nodeUsesTLS := c.Info().SecurityProtocol == "tls"
	switch {
	case clientUsesTLS && !nodeUsesTLS:
		c.mismatches.Do(func() {
			c.logger.Warn("client uses TLS, but this node has no certificate (--tls-cert)",
				"client", conn.RemoteAddr().String())
		})
	case nodeUsesTLS && !clientUsesTLS:
		c.mismatches.Do(func() {
			c.logger.Warn("client does not use TLS, which this node requires; give it a certificate (--tls-cert)",
				"client", conn.RemoteAddr().String())
		})
	}
}

// Clone implements [credentials.TransportCredentials].
func (c connCredentials) Clone() credentials.TransportCredentials {
	c.TransportCredentials = c.TransportCredentials.Clone()
	return c
}

// connOf returns the connection of a call; nil on the peer port.
func connOf(ctx context.Context) *clientConn {
	if p, ok := peer.FromContext(ctx); ok {
		if info, ok := p.AuthInfo.(connInfo); ok {
			return info.conn
		}
	}
	if call, ok := ctx.Value(gatewayCallKey{}).(*gatewayCall); ok { // the call came through the HTTP server
		return call.caller
	}
	return nil
}
