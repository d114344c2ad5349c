package keys

import (
	"net"
	"net/http"
	"net/netip"
	"strings"
)

// domains holds what follows the key in each host pattern, such as ".example.com".
type domains []string

func isHostName(s string) bool { return notInHostName(s) == "" }

// notInHostName returns the first character of s that a host name cannot have, or "".
func notInHostName(s string) string {
	rest := strings.TrimLeft(s, "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_.")
	return rest[:min(1, len(rest))]
}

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
			return "", invalidf("the host is %.100q, but was forwarded as %.100q; have the load balancer keep the Host header", r.Host, host)
		}
	}
	return key, nil
}

func forwardedHosts(h http.Header) (hosts []string) {
	for _, value := range h["X-Forwarded-Host"] {
		hosts = append(hosts, strings.Split(value, ",")...)
	}
	for _, value := range h["Forwarded"] {
		for _, rest := range strings.Split(strings.ToLower(value), "host=")[1:] {
			hosts = append(hosts, rest[:strings.IndexAny(rest+";", ";,")])
		}
	}
	return hosts
}

// keyOf rejects a host in another domain, in which a framework would still find a subdomain.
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
		keyless = keyless || "."+host == domain
	}
	if keyless {
		return "", nil
	}
	return "", invalidf("the host %.100q is not KEY%s, with a key that has no '.'", host, strings.Join(ds, " or KEY"))
}
