//go:build !linux

package proxy

import (
	"net"
	"net/netip"
)

// listenerID returns 0: on this platform, only a refused connection reveals a restart.
func listenerID(netip.AddrPort) uint64 { return 0 }

func limitUnsentBytes(*net.TCPConn) {}

func pollQuiet(net.Conn) (quiet, known bool) { return false, false }
