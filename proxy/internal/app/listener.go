package app

import (
	"net"
	"sync/atomic"
)

// unknownListener is the result of [listenerID] if it cannot identify a listening socket.
const unknownListener = 0

// pinnedListener detects a restart of the application, by the kernel's ID of its listening socket.
type pinnedListener struct{ id atomic.Uint64 }

// observe remembers the first socket that it can identify, and reports whether another one has accepted conn.
func (l *pinnedListener) observe(conn net.Conn) (changed bool) {
	id := listenerOf(conn)
	if id == unknownListener {
		return false
	}
	l.id.CompareAndSwap(unknownListener, id)
	return l.id.Load() != id
}

// listenerOf returns the ID of the listening socket that has accepted conn. Only a server on this host has one.
func listenerOf(conn net.Conn) uint64 {
	remote, ok := conn.RemoteAddr().(*net.TCPAddr)
	if ok && (remote.IP.IsLoopback() || remote.IP.Equal(conn.LocalAddr().(*net.TCPAddr).IP)) {
		return listenerID(remote.AddrPort())
	}
	return unknownListener
}
