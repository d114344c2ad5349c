package proxy

import (
	"net"

	"golang.org/x/sys/unix"
)

// limitUnsentBytes keeps the kernel's send queue short, so that the proxy's writes show a slow
// client's progress. By default, the kernel queues megabytes, and blocks the next write until a third
// of them have been sent.
func limitUnsentBytes(conn *net.TCPConn) {
	const maxUnsentBytes = 64 << 10
	raw, err := conn.SyscallConn()
	if err != nil {
		return
	}
	_ = raw.Control(func(fd uintptr) {
		_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT, maxUnsentBytes)
	})
}
