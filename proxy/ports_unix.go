//go:build unix

package proxy

import (
	"context"
	"errors"
	"net"
	"os"
	"syscall"
)

// checkBind returns an error if [net.Listen] would fail for a TCP address. It does not listen itself: a client that
// connected in that moment would be reset, and could not know that its request was not executed.
func checkBind(address string) error {
	// Control gets the socket that package net has prepared. An error from it closes the socket before it listens.
	errBound := errors.New("the address is free")
	config := net.ListenConfig{Control: func(network, resolved string, socket syscall.RawConn) error {
		if err := bind(socket, network, resolved); err != nil {
			return err
		}
		return errBound
	}}
	_, err := config.Listen(context.Background(), "tcp", address)
	if errors.Is(err, errBound) {
		return nil
	}
	return err
}

// bind binds a socket of the network "tcp4" or "tcp6" to an IP address and port.
func bind(socket syscall.RawConn, network, address string) error {
	addr, err := net.ResolveTCPAddr("tcp", address)
	if err != nil {
		return err
	}
	var bindErr error
	err = socket.Control(func(fd uintptr) { bindErr = syscall.Bind(int(fd), sockaddr(network, addr)) })
	return errors.Join(err, os.NewSyscallError("bind", bindErr))
}

func sockaddr(network string, addr *net.TCPAddr) syscall.Sockaddr {
	if network == "tcp4" {
		v4 := &syscall.SockaddrInet4{Port: addr.Port}
		copy(v4.Addr[:], addr.IP.To4())
		return v4
	}
	v6 := &syscall.SockaddrInet6{Port: addr.Port}
	if !addr.IP.IsUnspecified() { // package net treats 0.0.0.0 as ::
		copy(v6.Addr[:], addr.IP)
	}
	if zone, err := net.InterfaceByName(addr.Zone); err == nil {
		v6.ZoneId = uint32(zone.Index)
	}
	return v6
}
