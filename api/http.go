package api

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"time"

	"github.com/leasenode/leasenode/internal/base/connlimit"
	"github.com/leasenode/leasenode/internal/server/access"
	"github.com/leasenode/leasenode/lease"
)

// HTTPGuard applies the node's access policy to HTTP endpoints outside the lease API, such as metrics and
// profiles.
//
// It also limits the CPU time that strangers can use there, with package connlimit. A connection is charged for
// its work, and waits if its address has used too much, until Trust marks it as authenticated.
type HTTPGuard struct{ authorizer *authorizer }

// NewHTTPGuard returns the guard of n.
func NewHTTPGuard(n Config) HTTPGuard { return HTTPGuard{newAuthorizer(n)} }

// Secure returns a TLS listener for server, which must have its handler and serve only HTTP/1. Its connections are
// rate-limited until [HTTPGuard.Restrict] allows one of their requests.
func (HTTPGuard) Secure(server *http.Server, ln net.Listener, config *tls.Config) net.Listener {
	server.ConnState = connlimit.TrackHandshake
	server.ConnContext = func(ctx context.Context, conn net.Conn) context.Context {
		return context.WithValue(ctx, guardedConnKey{}, connlimit.Of(conn))
	}

	// Charge for each request as well as each read, because one read can hold a hundred requests. The
	// server's own handler for "OPTIONS *" would bypass that charge.
	server.DisableGeneralOptionsHandler = true
	next := server.Handler
	server.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if err := guardedConn(r).ChargeTransfer(0); err != nil { // 0 bytes: the minimum charge
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
			return
		}
		next.ServeHTTP(w, r)
	})
	return tls.NewListener(ln, config)
}

type guardedConnKey struct{}

// guardedConn returns the connection of r. Without TLS it returns nil, which has no limits.
func guardedConn(r *http.Request) *connlimit.Conn {
	conn, _ := r.Context().Value(guardedConnKey{}).(*connlimit.Conn)
	return conn
}

// Restrict serves next only to clients whose certificate or token has the permission. Without a
// policy it allows any client with a certificate, or every client if TLS is off.
func (g HTTPGuard) Restrict(permission access.Permission, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		began := time.Now()
		err := g.check(r, permission)
		if err != nil {
			guardedConn(r).ChargeRequest(time.Since(began))
		}

		switch lease.CodeOf(err) {
		case "": // no error
			guardedConn(r).Trust()
			next.ServeHTTP(w, r)
		case lease.CodeUnauthenticated:
			w.Header().Set("WWW-Authenticate", "Bearer")
			http.Error(w, err.Error(), http.StatusUnauthorized)
		case lease.CodeUnavailable:
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
		default:
			http.Error(w, err.Error(), http.StatusForbidden)
		}
	})
}

// check returns an error unless the client of r has the permission. The authorizer is nil without a policy.
func (g HTTPGuard) check(r *http.Request, permission access.Permission) error {
	var client access.Credentials
	certified := r.TLS != nil && len(r.TLS.PeerCertificates) > 0
	if certified {
		client.Certificate = identityOf(r.TLS.PeerCertificates[0])
	}

	if token, ok := bearerToken(r.Header.Get("Authorization")); ok {
		client.Token = token
	}
	switch {
	case g.authorizer != nil:
		return g.authorizer.check(client, access.Requirement{Permission: permission})
	case r.TLS != nil && !certified:
		return lease.ErrUnauthenticated
	default:
		return nil
	}
}
