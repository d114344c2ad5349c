package api_test

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/keepalive"
)

// pingedSocket delays what a client receives, and counts its writes.
type pingedSocket struct {
	net.Conn
	writes *atomic.Int64
}

func (c pingedSocket) Read(b []byte) (int, error) {
	defer time.Sleep(time.Millisecond)
	return c.Conn.Read(b)
}

func (c pingedSocket) Write(b []byte) (int, error) {
	c.writes.Add(1)
	return c.Conn.Write(b)
}

// A client writes once for its own ping, and once to acknowledge the node's.
func TestOnlyOneEndPingsAnIdleConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := start(t, "n1")
		var writes atomic.Int64
		dial := func(ctx context.Context, addr string) (net.Conn, error) {
			conn, err := n.dialContext(ctx, addr)
			return pingedSocket{conn, &writes}, err
		}
		pings := keepalive.ClientParameters{Time: 10 * time.Second, PermitWithoutStream: true}
		conn := connect(t, addrOf(n.public), grpc.WithContextDialer(dial), grpc.WithKeepaliveParams(pings))
		conn.Connect()
		time.Sleep(5 * time.Second)
		writes.Store(0)
		time.Sleep(100 * time.Second)
		require.EqualValues(t, 10, writes.Load())
		require.NoError(t, conn.Close())
		time.Sleep(time.Second) // for the last read
	})
}
