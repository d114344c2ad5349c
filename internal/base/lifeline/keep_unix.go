//go:build unix

package lifeline

import (
	"cmp"
	"net"

	"golang.org/x/sys/unix"
)

// keepOpen keeps conn open until the process exits. It duplicates the file descriptor, and neither
// Close nor the garbage collector knows the copy.
func keepOpen(conn *net.UnixConn) error {
	raw, err := conn.SyscallConn()
	if err != nil {
		return err
	}
	const lowest = 3 // a daemon may replace its standard streams
	var failure error
	err = raw.Control(func(fd uintptr) { _, failure = unix.FcntlInt(fd, unix.F_DUPFD_CLOEXEC, lowest) })
	return cmp.Or(err, failure)
}
