//go:build unix

package proxy

import (
	"net"
	"syscall"
)

// stopListening has the port refuse from now on. Closing alone does not: a child that is
// being started has the listener too until it runs its own program, and as long the
// system accepts.
func stopListening(ln *net.TCPListener) {
	raw, err := ln.SyscallConn()
	if err != nil {
		return // it is closed
	}
	_ = raw.Control(func(fd uintptr) {
		_ = syscall.Shutdown(int(fd), syscall.SHUT_RDWR) // Linux; elsewhere it is refused
	})
}
