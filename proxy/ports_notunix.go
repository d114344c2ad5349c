//go:build !unix

package proxy

import "net"

// checkBind returns an error if [net.Listen] would fail for a TCP address.
func checkBind(address string) error {
	listener, err := net.Listen("tcp", address)
	if err != nil {
		return err
	}
	return listener.Close()
}
