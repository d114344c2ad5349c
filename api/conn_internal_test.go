package api

import (
	"net"
	"testing"
	"testing/synctest"

	"github.com/leasenode/leasenode/internal/test/bubble"
)

// endlessConn fills every read.
type endlessConn struct{ net.Conn }

func (endlessConn) Read(b []byte) (int, error) { return len(b), nil }

func TestAnonymousConnIsNotReadDuringABlockedWrite(t *testing.T) {
	for _, admitted := range []bool{false, true} {
		bubble.Test(t, func(t *testing.T) {
			server, client := net.Pipe()
			defer func() { _ = client.Close() }()
			c, read := newAnonymousConn(endlessConn{server}), make(chan struct{}, 1)
			if admitted {
				c.admit()
			}
			go func() { _, _ = c.Write([]byte{0}) }()
			synctest.Wait()
			go func() { _, _ = c.Read([]byte{0}); read <- struct{}{} }()
			synctest.Wait()
			if got := len(read) == 1; got != admitted {
				t.Errorf("admitted %v: read %v, want %[1]v", admitted, got)
			}
		})
	}
}
