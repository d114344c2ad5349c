//go:build !linux

package service

// portsTo cannot tell on this platform which replica has opened a connection.
func (*replica) portsTo(*replica) map[int]bool { return nil }
