package pipenet_test

import (
	"bytes"
	"io"
	"net"
	"os"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/pipenet"
)

func connect(t *testing.T) (client, server net.Conn) {
	var network pipenet.Loopback
	ln, err := network.Listen("127.0.0.1:0")
	require.NoError(t, err)
	client, err = network.Dial(t.Context(), ln.Addr().String())
	require.NoError(t, err)
	server, err = ln.Accept()
	require.NoError(t, err)
	require.Equal(t, client.LocalAddr(), server.RemoteAddr())
	return client, server
}

func TestLoopbackDeliversEverythingBeforeTheClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, server := connect(t)
		sent := bytes.Repeat([]byte("more than the buffer holds"), 50_000)
		go func() {
			_, _ = client.Write(sent) // the comparison shows a failure
			_ = client.Close()
		}()
		received, err := io.ReadAll(server)
		require.NoError(t, err)
		require.True(t, bytes.Equal(sent, received))

		_, err = server.Write([]byte("lost"))
		require.NoError(t, err)
		_, err = server.Write([]byte("rejected"))
		require.ErrorIs(t, err, syscall.EPIPE)
	})
}

func TestLoopbackDeadlines(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, server := connect(t)
		began := time.Now()
		require.NoError(t, client.SetDeadline(began.Add(time.Second)))
		require.NoError(t, client.SetReadDeadline(began.Add(time.Minute)))
		_, err := client.Write(make([]byte, 1<<20))
		require.ErrorIs(t, err, os.ErrDeadlineExceeded)
		require.Equal(t, time.Second, time.Since(began))
		_, err = client.Read(make([]byte, 1))
		require.ErrorIs(t, err, os.ErrDeadlineExceeded)
		require.Equal(t, time.Minute, time.Since(began))

		require.NoError(t, client.SetDeadline(time.Time{}))
		require.NoError(t, server.Close())
		_, err = client.Read(make([]byte, 1))
		require.Equal(t, io.EOF, err)
	})
}

func TestLoopbackAddressHasOneListener(t *testing.T) {
	var network pipenet.Loopback
	const addr = "127.0.0.1:80"
	ln, err := network.Listen(addr)
	require.NoError(t, err)
	_, err = network.Listen(addr)
	require.ErrorIs(t, err, syscall.EADDRINUSE)
	unaccepted, err := network.Dial(t.Context(), addr)
	require.NoError(t, err)

	require.NoError(t, ln.Close())
	_, err = unaccepted.Read(make([]byte, 1))
	require.Equal(t, io.EOF, err)
	_, err = network.Dial(t.Context(), addr)
	require.ErrorIs(t, err, syscall.ECONNREFUSED)
	_, err = network.Listen(addr)
	require.NoError(t, err)
}
