//go:build unix

package faultynet

import (
	"net"
	"syscall"
)

// stopListening makes dials fail immediately. Close is not enough, because a forked child shares
// the socket until it calls exec.
func stopListening(ln *net.TCPListener) {
	raw, err := ln.SyscallConn()
	if err != nil {
		return // it is closed
	}
	_ = raw.Control(func(fd uintptr) {
		_ = syscall.Shutdown(int(fd), syscall.SHUT_RDWR) // works only on Linux
	})
}
