package app

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"net"
	"net/netip"
	"slices"
	"syscall"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"
)

// bindsAllAddresses reports whether a socket listens on all addresses, at the port of a local address. It returns an
// error unless it sees a listener.
func bindsAllAddresses(address netip.AddrPort) (bool, error) {
	listensOn := func(ip netip.Addr) bool { return listenerID(netip.AddrPortFrom(ip, address.Port())) != unknownListener }
	switch {
	case listensOn(netip.IPv4Unspecified()) || listensOn(netip.IPv6Unspecified()):
		return true, nil
	case listensOn(address.Addr()):
		return false, nil
	default: // some sandboxes lack netlink
		return bindsAllAddressesInProc("/proc/self", address.Port()) // systemd's ProcSubset hides /proc/net
	}
}

// bindsAllAddressesInProc is slower than netlink, because it reads the tables of all sockets, in dir/net.
func bindsAllAddressesInProc(dir string, port uint16) (bool, error) {
	system, err := procfs.NewFS(dir)
	if err != nil {
		return false, err
	}
	//lint:ignore SA1019 This is for sandboxes without netlink.
	v4, err := system.NetTCP()
	if err != nil {
		return false, err
	}
	//lint:ignore SA1019 See above.
	v6, err := system.NetTCP6()
	if err != nil && !errors.Is(err, fs.ErrNotExist) { // IPv6 may be disabled
		return false, err
	}
	var bound []net.IP
	for _, socket := range slices.Concat(v4, v6) {
		if socket.St == unix.BPF_TCP_LISTEN && socket.LocalPort == uint64(port) {
			bound = append(bound, socket.LocalAddr)
		}
	}
	if bound == nil {
		return false, fmt.Errorf("no socket is seen to listen on port %d", port)
	}
	return slices.ContainsFunc(bound, net.IP.IsUnspecified), nil
}

// listenerID returns the kernel's unique ID, or "cookie", of the socket that listens on a local address. It returns
// unknownListener if there is none, or if the query fails. See sock_diag(7).
//
// An application can restart so quickly that no connection is refused. The proxy still notices, because the new
// process has a socket with another ID.
func listenerID(address netip.AddrPort) uint64 {
	const socketType = unix.SOCK_DGRAM | unix.SOCK_CLOEXEC | unix.SOCK_NONBLOCK
	fd, err := unix.Socket(unix.AF_NETLINK, socketType, unix.NETLINK_SOCK_DIAG)
	if err != nil {
		return unknownListener
	}
	defer func() { _ = unix.Close(fd) }()

	// The kernel queues its response during the write, so the read need not wait. If the write fails, so does the
	// read. The request's buffer is reused, and is large enough for the part of the response that has the ID.
	buffer, _ := binary.Append(nil, binary.NativeEndian, newDiagRequest(address))
	_, _ = unix.Write(fd, buffer)
	if _, err := unix.Read(fd, buffer); err != nil {
		return unknownListener
	}

	var response diagResponse
	_, err = binary.Decode(buffer, binary.NativeEndian, &response)
	if err != nil || response.Header.Type != unix.SOCK_DIAG_BY_FAMILY {
		return unknownListener
	}
	return response.ID.Cookie
}

// diagRequest is a netlink message with a struct inet_diag_req_v2.
type diagRequest struct {
	Header   unix.NlMsghdr
	Family   uint8
	Protocol uint8
	_        [6]byte // extensions, padding and a filter of states
	ID       socketID
}

// newDiagRequest returns the query for the TCP socket that listens on address.
func newDiagRequest(address netip.AddrPort) diagRequest {
	request := diagRequest{Family: unix.AF_INET6, Protocol: unix.IPPROTO_TCP}
	request.Header = unix.NlMsghdr{
		Len:   uint32(binary.Size(request)),
		Type:  unix.SOCK_DIAG_BY_FAMILY,
		Flags: unix.NLM_F_REQUEST,
	}

	ip := address.Addr().Unmap()
	if ip.Is4() {
		request.Family = unix.AF_INET
	}
	copy(request.ID.Address[:], ip.AsSlice())
	binary.BigEndian.PutUint16(request.ID.Port[:], address.Port())
	request.ID.Cookie = math.MaxUint64 // INET_DIAG_NOCOOKIE, which matches any
	return request
}

// diagResponse is a netlink message with the beginning of a struct inet_diag_msg.
type diagResponse struct {
	Header unix.NlMsghdr
	_      [4]byte // family, state, timer and retransmissions
	ID     socketID
}

// socketID is struct inet_diag_sockid, without a remote address or interface.
type socketID struct {
	Port, _    [2]byte
	Address, _ [16]byte
	_          uint32
	Cookie     uint64
}

// allowPortReuse lets a socket bind a port that is in TIME_WAIT, if the previous socket has allowed that too. It
// implements [net.Dialer.Control].
func allowPortReuse(_, _ string, socket syscall.RawConn) error {
	return socket.Control(func(fd uintptr) {
		_ = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_REUSEADDR, 1)
	})
}
