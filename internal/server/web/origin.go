package web

import (
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// origins implements CORS and CSRF protection. Without it, any site that a user visits could use
// the user's certificate, or the user's network access to an unauthenticated node.
type origins struct {
	trusted []string // as in the header Origin
	hosts   []string // the host names of trusted
	csrf    *http.CrossOriginProtection
}

// ValidateOrigins returns the error that [New] would return for these [Config.Origins].
func ValidateOrigins(trusted []string) error {
	_, err := newOrigins(trusted)
	return err
}

func newOrigins(trusted []string) (*origins, error) {
	o := &origins{trusted: trusted, csrf: http.NewCrossOriginProtection()}
	for _, origin := range trusted {
		at, err := url.Parse(origin)
		if err == nil {
			err = o.csrf.AddTrustedOrigin(origin)
		}
		if err != nil {
			return nil, fmt.Errorf("web-origin: %q must be an origin such as https://leases.example.org: %w",
				origin, err)
		}
		o.hosts = append(o.hosts, at.Hostname())
	}
	return o, nil
}

// guard serves next to the node's own origin, trusted origins and non-browser clients.
func (o *origins) guard(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		header := w.Header()
		origin := r.Header.Get("Origin")
		header.Set("X-Content-Type-Options", "nosniff")
		header.Add("Vary", "Origin")
		if slices.Contains(o.trusted, origin) {
			header.Set("Access-Control-Allow-Origin", origin)
			header.Set("Access-Control-Expose-Headers", wire.ClusterHeader+", "+wire.IndexHeader+", Retry-After")
			if r.Method == http.MethodOptions { // a preflight request
				header.Set("Access-Control-Allow-Methods", "GET, POST")
				header.Set(
					"Access-Control-Allow-Headers",
					"Authorization, Content-Type, Last-Event-ID, "+wire.ClusterHeader,
				)
				header.Set("Access-Control-Max-Age", "600")
				w.WriteHeader(http.StatusNoContent)
				return
			}
		}
		if o.csrf.Check(r) != nil {
			origin = strings.ToValidUTF8(origin, "\uFFFD") // or the response cannot be encoded
			message := fmt.Sprintf("cross-origin writes from %.200q are not allowed: "+
				"to allow them, start the nodes with --web-origin %.200s",
				origin, origin)
			writeForbidden(w, message, map[string]string{"origin": origin})
			return
		}
		next.ServeHTTP(w, r)
	})
}

func writeForbidden(w http.ResponseWriter, message string, metadata map[string]string) {
	writeResponse(w, http.StatusForbidden, &leasepb.ErrorResponse{
		Error: &leasepb.Failure{Reason: string(lease.CodeForbidden), Message: message, Metadata: metadata},
	})
}
