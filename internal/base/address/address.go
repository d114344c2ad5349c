// Package address parses lists and network addresses as users write them in flags and environment variables.
//
// The Python and TypeScript clients have the same rules. clients/testdata/endpoints.json keeps the three alike.
package address

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strconv"
	"strings"
	"unicode"
)

// Items returns the items of lists. Commas and white space separate them, and none is empty.
func Items(lists ...string) []string {
	const byteOrderMark = '\ufeff' // comes with "$(cat FILE)"
	return strings.FieldsFunc(strings.Join(lists, ","), func(r rune) bool {
		return r == ',' || r == byteOrderMark || unicode.IsSpace(r)
	})
}

// IsHost reports whether host is an IP address, without brackets, or has the form of a host name.
func IsHost(host string) bool {
	if ip, err := netip.ParseAddr(host); err == nil {
		return ip.Zone() == "" || isName(ip.Zone())
	}
	isMistypedIP := strings.Contains(host, ".") && strings.Trim(host, "0123456789.") == ""
	return isName(host) && !isMistypedIP
}

func isName(name string) bool {
	const allowed = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_"
	for label := range strings.SplitSeq(strings.TrimSuffix(name, "."), ".") {
		if label == "" || strings.Trim(label, allowed) != "" {
			return false
		}
	}
	return true
}

// Split parses host:port. The host can be empty, and the port is a number from 1 to 65535.
func Split(addr string) (host, port string, err error) {
	host, port, err = net.SplitHostPort(addr)
	if err != nil {
		return "", "", fmt.Errorf("%q is not host:port: %w", addr, err)
	}
	if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 {
		return "", "", fmt.Errorf("the port of %q must be 1 to 65535", addr)
	}
	if host != "" && !IsHost(host) {
		return "", "", fmt.Errorf("the host of %q must be one IP address or host name", addr)
	}
	return host, port, nil
}

// Endpoint returns the host:port of a node's endpoint, which is host:port or a URL without a path. The scheme of a URL
// must be scheme: "https" if the client uses TLS, and otherwise "http". The error completes the sentence "it must be".
func Endpoint(endpoint, scheme string) (string, error) {
	const limit = "host:port or a URL without a path, with a port from 1 to 65535, such as 10.0.0.1:7201"
	addr := endpoint
	given, rest, isURL := strings.Cut(endpoint, "://")
	if isURL {
		addr = strings.TrimRight(rest, "/")
		if hasPort := strings.LastIndex(addr, ":") > strings.LastIndex(addr, "]"); !hasPort {
			addr += map[string]string{"http": ":80", "https": ":443"}[given]
		}
	}
	host, port, err := Split(addr)
	switch {
	case err != nil, isURL && host == "":
		return "", errors.New(limit)
	case !isURL || given == scheme:
		return net.JoinHostPort(host, port), nil
	case given == "https":
		return "", errors.New("host:port or an http URL, unless you set tls-ca")
	case given == "http":
		return "", errors.New("host:port or an https URL, because TLS is configured")
	default:
		return "", errors.New(limit)
	}
}

// Redact returns endpoint for a message, without the user and password of a URL. It need not be a valid one.
func Redact(endpoint string) string {
	at := strings.LastIndex(endpoint, "@")
	if at < 0 {
		return endpoint
	}
	if scheme, _, isURL := strings.Cut(endpoint[:at], "://"); isURL && isName(scheme) {
		return scheme + "://xxxxx" + endpoint[at:]
	}
	return "xxxxx" + endpoint[at:]
}
