package api

import (
	"net/http"
	"strings"

	"github.com/leasenode/leasenode/internal/server/access"
	"github.com/leasenode/leasenode/lease"
)

// HTTPGuard lets clients see pages of a node by HTTP, by the same rules as its calls.
type HTTPGuard struct{ authorizer *authorizer }

// NewHTTPGuard returns the guard of n.
func NewHTTPGuard(n Node) HTTPGuard { return HTTPGuard{newAuthorizer(n)} }

// Restrict returns a handler that serves next to the clients to which the policy of the node
// grants right, by their certificate or their token. Without a policy it serves next to all that
// have shown a certificate, and, without TLS, to everybody.
func (g HTTPGuard) Restrict(right access.Permission, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		err := g.check(r, right)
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

func (g HTTPGuard) check(r *http.Request, right access.Permission) error {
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
		return g.authorizer.check(client, access.Requirement{Permission: right})
	case r.TLS != nil && !certified:
		return lease.ErrUnauthenticated
	default:
		return nil
	}
}
