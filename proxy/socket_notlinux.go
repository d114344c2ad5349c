//go:build !linux

package proxy

import (
	"net"
	"net/netip"
)

// listenerID identifies no socket: on this platform, only a refused connection reveals a restart.
func listenerID(netip.AddrPort) uint64 { return unknownListener }

func limitUnsentBytes(*net.TCPConn) {}
