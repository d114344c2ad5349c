//go:build unix

package connlimit

import (
	"errors"
	"net"
	"syscall"
)

// HungUp reports whether the other end has closed conn, and has left nothing to read. It does not block. It returns
// false if it cannot tell.
func HungUp(conn net.Conn) (hungUp bool) {
	tcp := TCP(conn)
	if tcp == nil {
		return false
	}
	raw, err := tcp.SyscallConn()
	if err != nil {
		return false
	}
	_ = raw.Control(func(fd uintptr) {
		n, _, err := syscall.Recvfrom(int(fd), make([]byte, 1), syscall.MSG_PEEK) // Go's sockets are nonblocking
		hungUp = (err == nil && n == 0) || errors.Is(err, syscall.ECONNRESET)
	})
	return hungUp
}
