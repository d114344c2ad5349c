//go:build unix

package httponce

import (
	"errors"
	"net"
	"syscall"
)

// hasInput reports, without waiting, whether conn is a socket with data or its end to read. It may consume a byte.
func hasInput(conn net.Conn) (found, isData bool) {
	socket, ok := conn.(syscall.Conn)
	if !ok {
		return false, false
	}
	if raw, err := socket.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) {
			n, err := syscall.Read(int(fd), make([]byte, 1))
			found = !errors.Is(err, syscall.EAGAIN)
			isData = n > 0
		})
	}
	return found, isData
}
