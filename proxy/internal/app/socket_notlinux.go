//go:build !linux

package app

import (
	"net/netip"
	"syscall"
)

// listenerID identifies no socket: on this platform, only a refused connection reveals a restart.
func listenerID(netip.AddrPort) uint64 { return unknownListener }

// bindsAllAddresses detects nothing: only Linux shows what a server that was reached on loopback has bound.
func bindsAllAddresses(netip.AddrPort) (bool, error) { return false, nil }

func allowPortReuse(_, _ string, _ syscall.RawConn) error { return nil }
