package web

import (
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"

	"github.com/leasenode/leasenode/api/webpb"
	"github.com/leasenode/leasenode/api/wire"
	"github.com/leasenode/leasenode/lease"
)

// origins decides which pages may call the interface in a browser. Without it, any page that a user
// visits could use the user's certificate, or the user's way to a node without certificates.
type origins struct {
	trusted []string // as in the header Origin
	hosts   []string // theirs
	changes *http.CrossOriginProtection
}

func newOrigins(trusted []string) (*origins, error) {
	o := &origins{trusted: trusted, changes: http.NewCrossOriginProtection()}
	for _, origin := range trusted {
		at, err := url.Parse(origin)
		if err == nil {
			err = o.changes.AddTrustedOrigin(origin)
		}
		if err != nil {
			return nil, fmt.Errorf("web-origin: %q must be like https://leases.example.org: %w", origin, err)
		}
		o.hosts = append(o.hosts, at.Hostname())
	}
	return o, nil
}

// guard returns a handler that serves next to pages of the node itself and of trusted origins, and to
// programs that are no browsers.
func (o *origins) guard(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		header, origin := w.Header(), r.Header.Get("Origin")
		header.Set("X-Content-Type-Options", "nosniff")
		header.Add("Vary", "Origin")
		if slices.Contains(o.trusted, origin) {
			header.Set("Access-Control-Allow-Origin", origin)
			header.Set("Access-Control-Expose-Headers", wire.ClusterHeader+", "+wire.IndexHeader+", Retry-After")
			if r.Method == http.MethodOptions { // the browser asks before it calls
				header.Set("Access-Control-Allow-Methods", "GET, POST")
				header.Set("Access-Control-Allow-Headers", "Authorization, Content-Type, Last-Event-ID, "+wire.ClusterHeader)
				header.Set("Access-Control-Max-Age", "600")
				w.WriteHeader(http.StatusNoContent)
				return
			}
		}
		switch {
		case o.changes.Check(r) != nil:
			refuseOrigin(w, fmt.Sprintf("pages of %.200q may not make changes", origin), origin)
		case o.isDisguised(r):
			refuseOrigin(w, fmt.Sprintf("this node is on your own machine, and is asked as %.200q, as by a page that poses as it", r.Host), "http://"+r.Host)
		default:
			next.ServeHTTP(w, r)
		}
	})
}

// isDisguised reports whether r reaches a node without TLS on the machine of its client under a name
// that could be anybody's. A page can have its own name lead to 127.0.0.1, and then is of the same
// origin as the node.
func (o *origins) isDisguised(r *http.Request) bool {
	local, ok := r.Context().Value(http.LocalAddrContextKey).(*net.TCPAddr)
	if r.TLS != nil || !ok || !local.IP.IsLoopback() {
		return false
	}
	host := r.Host
	if name, _, err := net.SplitHostPort(host); err == nil {
		host = name
	}
	_, err := netip.ParseAddr(strings.Trim(host, "[]"))
	return err != nil && host != "localhost" && !strings.HasSuffix(host, ".localhost") && !slices.Contains(o.hosts, host)
}

func refuseOrigin(w http.ResponseWriter, problem, origin string) {
	writeResponse(w, http.StatusForbidden, &webpb.ErrorResponse{Error: &webpb.Failure{
		Reason: string(lease.CodeForbidden), Message: fmt.Sprintf("%s: if that is right, start the nodes with --web-origin %.200s", problem, origin), Metadata: map[string]string{"origin": origin},
	}})
}
