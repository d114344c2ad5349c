package proxy

import (
	"encoding/binary"
	"errors"
	"math"
	"net"
	"net/netip"

	"golang.org/x/sys/unix"
)

// listenerID identifies the socket that listens on a local address, or returns 0. It reveals a restart
// that was too fast for a connection to be refused. See sock_diag(7).
func listenerID(address netip.AddrPort) uint64 {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, unix.NETLINK_SOCK_DIAG)
	if err != nil {
		return 0
	}
	defer func() { _ = unix.Close(fd) }()
	var request struct {
		Header           unix.NlMsghdr
		Family, Protocol uint8
		_                [6]byte
		ID               socketID
	}
	request.Header = unix.NlMsghdr{Len: uint32(binary.Size(request)), Type: unix.SOCK_DIAG_BY_FAMILY, Flags: unix.NLM_F_REQUEST}
	request.Family = unix.AF_INET6
	request.Protocol = unix.IPPROTO_TCP
	request.ID.Cookie = math.MaxUint64
	if copy(request.ID.Address[:], address.Addr().Unmap().AsSlice()) == net.IPv4len {
		request.Family = unix.AF_INET
	}
	binary.BigEndian.PutUint16(request.ID.Port[:], address.Port())
	var response struct {
		Header unix.NlMsghdr
		_      [4]byte
		ID     socketID
	}
	// The kernel responds during the write. If that fails, so does the read.
	buffer, _ := binary.Append(nil, binary.NativeEndian, request)
	_, _ = unix.Write(fd, buffer)
	if _, err := unix.Read(fd, buffer); err != nil {
		return 0
	}
	if _, err := binary.Decode(buffer, binary.NativeEndian, &response); err != nil || response.Header.Type != unix.SOCK_DIAG_BY_FAMILY {
		return 0
	}
	return response.ID.Cookie
}

// socketID is struct inet_diag_sockid, without a remote address or interface.
type socketID struct {
	Port, _    [2]byte
	Address, _ [16]byte
	_          uint32
	Cookie     uint64
}

// limitUnsentBytes makes writes follow the client's progress. By default, the kernel queues megabytes, and
// blocks the next write until a third of them have been sent.
func limitUnsentBytes(conn *net.TCPConn) {
	if raw, err := conn.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { _ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT, 64<<10) })
	}
}

// pollQuiet reports, without waiting, whether a read of conn would block.
func pollQuiet(conn net.Conn) (quiet, known bool) {
	upstream, ok := conn.(*upstreamConn)
	if !ok {
		return false, false
	}
	if raw, err := upstream.Conn.(*net.TCPConn).SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) {
			_, err := unix.Read(int(fd), make([]byte, 1))
			quiet = errors.Is(err, unix.EAGAIN)
		})
	}
	return quiet, true
}
