package keys

import (
	"net"
	"net/http"
	"net/netip"
	"strings"
)

// domains finds a key in the host name of a request. It holds what follows the key in each pattern:
// ".example.com" for "{key}.example.com", or "" if the whole host is the key.
type domains []string

func isHostName(s string) bool { return notInHostName(s) == "" }

// notInHostName returns the first character of s that a host name cannot have, or "".
func notInHostName(s string) string {
	rest := strings.TrimLeft(s, "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_.")
	return rest[:min(1, len(rest))]
}

// canonicalHost returns host in lower case, without quotes, a port or a trailing dot.
func canonicalHost(host string) string {
	host = strings.Trim(host, " \t\"")
	if name, port, err := net.SplitHostPort(host); err == nil && strings.Trim(port, "0123456789") == "" {
		host = name
	}
	return strings.ToLower(strings.TrimRight(host, "."))
}

// key returns the key in the host of r. A framework may prefer the host that a load balancer reports, so
// that must have the same key.
func (ds domains) key(r *http.Request) (string, error) {
	if len(ds) == 0 {
		return "", nil
	}
	key, err := ds.keyOf(canonicalHost(r.Host))
	if err != nil {
		return "", err
	}
	for _, host := range forwardedHosts(r.Header) {
		if other, err := ds.keyOf(canonicalHost(host)); err != nil || other != key {
			return "", invalidf("the host is %.100q, but was forwarded as %.100q; "+
				"have the load balancer keep the Host header",
				r.Host, host)
		}
	}
	return key, nil
}

// forwardedHosts returns every host that load balancers report in X-Forwarded-Host and Forwarded.
func forwardedHosts(h http.Header) (hosts []string) {
	for _, value := range h["X-Forwarded-Host"] {
		hosts = append(hosts, strings.Split(value, ",")...)
	}
	for _, value := range h["Forwarded"] {
		// A value looks like "for=192.0.2.1;host=a.example.com, for=...". Take what follows each "host=", up to the
		// next separator or the end.
		for _, rest := range strings.Split(strings.ToLower(value), "host=")[1:] {
			end := strings.IndexAny(rest+";", ";,")
			hosts = append(hosts, rest[:end])
		}
	}
	return hosts
}

// keyOf returns the key in a canonical host. With the pattern "{key}.example.com":
//
//	acme.example.com                   has the key "acme"
//	example.com, localhost, 192.0.2.1  have no key
//	acme.other.org, a.b.example.com    are errors, because a framework could still find a tenant in them
//
// With the pattern "{key}", every host but an IP address is a key.
func (ds domains) keyOf(host string) (string, error) {
	if ip, err := netip.ParseAddr(strings.Trim(host, "[]")); err == nil && ip.Zone() == "" {
		return "", nil
	}
	if !isHostName(host) {
		return "", invalidf("the host contains %q; use letters, digits and hyphens, or Punycode", notInHostName(host))
	}

	keyless := host == "localhost"
	for _, domain := range ds {
		key, found := strings.CutSuffix(host, domain)
		if found && (domain == "" || !strings.Contains(key, ".")) {
			return key, nil
		}
		if "."+host == domain {
			keyless = true
		}
	}
	if keyless {
		return "", nil
	}
	return "", invalidf("the host %.100q is not KEY%s, with a key that has no '.'", host, strings.Join(ds, " or KEY"))
}
