//go:build !unix

package faultynet

import "net"

// stopListening has nothing to do where children do not inherit listeners.
func stopListening(*net.TCPListener) {}
