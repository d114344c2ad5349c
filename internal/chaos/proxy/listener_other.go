//go:build !unix

package proxy

import "net"

// stopListening has nothing to do where children do not inherit listeners.
func stopListening(*net.TCPListener) {}
