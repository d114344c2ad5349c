package api

import (
	"context"
	"net"
)

// handshake runs the TLS handshake of conn, limiting concurrent computation per source address. It holds no
// slot while it waits for the client, which could otherwise block all identities at that address.
func (c connCredentials) handshake(ctx context.Context, conn *handshakeConn, run func() error) error {
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	address := clientName("", conn.RemoteAddr())
	conn.acquire = func() (func(), error) { return c.limiters.AcquireHandshake(ctx, address) }
	defer func() {
		conn.releaseSlot()
		conn.acquire = nil
	}()
	err := run()
	if err != nil {
		c.mismatches.Do(func() {
			c.logger.Warn("client TLS handshake failed", "client", conn.RemoteAddr().String(), "error", err)
		})
	}
	return err
}

// handshakeConn holds a limiter slot from each read of a handshake until the next read or write.
type handshakeConn struct {
	net.Conn
	// Both are nil outside the handshake, which runs in one goroutine.
	acquire func() (done func(), err error)
	done    func()
}

func (c *handshakeConn) releaseSlot() {
	if c.done != nil {
		c.done()
		c.done = nil
	}
}

func (c *handshakeConn) Read(b []byte) (int, error) {
	c.releaseSlot()
	n, err := c.Conn.Read(b)
	if err != nil || c.acquire == nil {
		return n, err
	}
	if c.done, err = c.acquire(); err != nil {
		return 0, err
	}
	return n, nil
}

func (c *handshakeConn) Write(b []byte) (int, error) {
	c.releaseSlot()
	return c.Conn.Write(b)
}
