package web

import (
	"fmt"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"
)

// clientHeader marks a request that is not from a web page: browsers do not let pages set headers
// that start with Sec-. The client libraries send it, so they work under any name, as gRPC does.
const clientHeader = "Sec-Leasenode-Client"

// RestrictHosts protects next from DNS rebinding, in which a web page points its own name at a node
// and so shares the node's origin. Without TLS, it responds with 403 unless the Host header is an IP
// address, localhost or one of hosts. Ports are ignored. With TLS, the browser checks the name.
// Requests with [clientHeader] are exempt.
func RestrictHosts(hosts []string, next http.Handler) http.Handler {
	allowed := []string{"localhost", ""} // browsers always send a host
	for _, host := range hosts {
		allowed = append(allowed, hostname(host))
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		host := hostname(r.Host)
		exempt := r.TLS != nil || r.Header.Get(clientHeader) != ""
		knownName := slices.Contains(allowed, host) || strings.HasSuffix(host, ".localhost")
		if isIPAddress(host) || exempt || knownName {
			next.ServeHTTP(w, r)
			return
		}
		message := fmt.Sprintf("the host %.200q is not allowed: if it is a name of this node, add it to --allowed-hosts",
			host)
		writeForbidden(w, message, map[string]string{"host": host})
	})
}

// hostname returns the canonical name in a host or host:port.
func hostname(host string) string {
	return strings.ToLower(strings.TrimSuffix((&url.URL{Host: host}).Hostname(), "."))
}

func isIPAddress(host string) bool {
	_, err := netip.ParseAddr(host)
	return err == nil
}
