package callstream_test

import (
	"context"
	"errors"
	"io"
	"net"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/net/http2"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/test/bufconn"

	"github.com/leasenode/leasenode/internal/rpc/callstream"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// The server shuts down just as a stream opens. The call must fail immediately, so that the caller can
// try another node.
func TestStreamFailsOnGoAway(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		listener := bufconn.Listen(64 << 10)
		var serving sync.WaitGroup
		defer serving.Wait()
		defer listener.Close()
		serving.Go(func() { goAway(listener) })
		grpcConn, err := grpc.NewClient("passthrough:///n1", append(callstream.DialOptions(),
			grpc.WithTransportCredentials(insecure.NewCredentials()),
			grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return listener.DialContext(ctx) }),
		)...)
		require.NoError(t, err)
		conn := callstream.Over(grpcConn)
		defer conn.Close()
		began := time.Now()
		_, err = renew(t.Context(), conn, "k")
		if got := wire.FromCall(err, wire.Mutates); !errors.Is(got, lease.ErrOutcomeUnknown) || time.Since(began) > 0 {
			t.Errorf("Renew after %v: %v, want ErrOutcomeUnknown immediately", time.Since(began), got)
		}
	})
}

// goAway accepts one connection, and responds to its first message with a GOAWAY that acknowledges no
// stream.
func goAway(listener net.Listener) {
	conn, err := listener.Accept()
	if err != nil {
		return
	}
	defer conn.Close()
	_, _ = io.CopyN(io.Discard, conn, int64(len(http2.ClientPreface))) // ReadFrame fails, too
	framer := http2.NewFramer(conn, conn)
	for err := framer.WriteSettings(); err == nil; {
		var frame http2.Frame
		frame, err = framer.ReadFrame()
		if _, isData := frame.(*http2.DataFrame); isData {
			err = framer.WriteGoAway(0, http2.ErrCodeNo, nil)
		}
	}
}
