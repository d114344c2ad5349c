package api

import (
	"context"
	"net"

	"google.golang.org/grpc/credentials"
)

// handshake runs the TLS handshake. The handshakes of one address take turns to compute. None holds a
// turn while it waits for its client, who could otherwise block all identities at that address.
func (c connCredentials) handshake(raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	ctx, cancel := context.WithTimeout(context.Background(), connectTimeout)
	defer cancel()
	address := clientName("", raw.RemoteAddr())
	conn := &handshakeConn{Conn: raw, take: func() (func(), error) { return c.turns.handshakes.Take(ctx, address, 1) }}
	defer func() {
		conn.endTurn()
		conn.take = nil
	}()
	return c.TransportCredentials.ServerHandshake(conn)
}

// handshakeConn holds a turn from each read of a handshake until the next read or write.
type handshakeConn struct {
	net.Conn
	// Both are nil after the handshake, which runs in one goroutine.
	take func() (done func(), err error)
	done func()
}

func (c *handshakeConn) endTurn() {
	if c.done != nil {
		c.done()
		c.done = nil
	}
}

func (c *handshakeConn) Read(b []byte) (int, error) {
	c.endTurn()
	n, err := c.Conn.Read(b)
	if err != nil || c.take == nil {
		return n, err
	}
	if c.done, err = c.take(); err != nil {
		return 0, err
	}
	return n, nil
}

func (c *handshakeConn) Write(b []byte) (int, error) {
	c.endTurn()
	return c.Conn.Write(b)
}
