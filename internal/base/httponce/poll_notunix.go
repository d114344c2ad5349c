//go:build !unix

package httponce

import "net"

// hasInput cannot poll a socket on this platform, so only the next read finds its input.
func hasInput(net.Conn) (found, isData bool) { return false, false }
