package api

import (
	"net/http"
	"strings"

	"github.com/leasenode/leasenode/internal/server/access"
	"github.com/leasenode/leasenode/lease"
)

// HTTPGuard applies the node's access policy to plain HTTP endpoints.
type HTTPGuard struct{ authorizer *authorizer }

// NewHTTPGuard returns the guard of n.
func NewHTTPGuard(n Config) HTTPGuard { return HTTPGuard{newAuthorizer(n)} }

// Restrict serves next only to clients whose certificate or token has the permission. Without a
// policy it allows any client with a certificate, or every client if TLS is off.
func (g HTTPGuard) Restrict(permission access.Permission, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		err := g.check(r, permission)
		switch lease.CodeOf(err) {
		case "":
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

func (g HTTPGuard) check(r *http.Request, permission access.Permission) error {
	var client access.Credentials
	certified := r.TLS != nil && len(r.TLS.PeerCertificates) > 0
	if certified {
		client.Certificate = identityOf(r.TLS.PeerCertificates[0])
	}
	if token, ok := strings.CutPrefix(r.Header.Get("Authorization"), "Bearer "); ok {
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
