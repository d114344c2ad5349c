package proxy

import (
	"errors"
	"net/netip"
)

// An application is "exposed" if other hosts can connect to it. They could then forge the proxy's headers, among them the
// path of the database that the application opens.

var errExposed = errors.New("the application listens outside loopback, so callers can bypass the proxy and make it open any " +
	"database: bind it to 127.0.0.1 or, if nobody else can reach its port, add --allow-exposed-upstream")

// isExposed reports whether the application is known to be exposed, against the user's wishes. Call it after a health check.
func (a *application) isExposed() bool {
	reached := a.reachedAt.Load()
	return !a.AllowExposedUpstream && reached != nil && listensOutsideLoopback(reached.AddrPort())
}

// listensOutsideLoopback reports that of the server that has accepted a connection to address. Only Linux shows whether
// one that was reached on loopback has bound all addresses.
func listensOutsideLoopback(address netip.AddrPort) bool {
	listensOn := func(ip netip.Addr) bool { return listenerID(netip.AddrPortFrom(ip, address.Port())) != unknownListener }
	return !address.Addr().IsLoopback() || listensOn(netip.IPv4Unspecified()) || listensOn(netip.IPv6Unspecified())
}
