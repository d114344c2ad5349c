//go:build !unix

package connlimit

import "net"

// HungUp returns false, because this platform cannot tell whether the other end has closed conn.
func HungUp(net.Conn) bool { return false }
