package callstream_test

import (
	"context"
	"errors"
	"io"
	"net"
	"sync"
	"testing"
	"time"

	"golang.org/x/net/http2"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/test/bufconn"

	"github.com/leasenode/leasenode/internal/rpc/callstream"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/internal/test/bubble"
	"github.com/leasenode/leasenode/lease"
)

// TestAStreamThatIsTurnedAwayEnds has a server go away just as a stream is opened, and accept no
// other connection. The call ends at once, so that its caller can try another node.
func TestAStreamThatIsTurnedAwayEnds(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		listener := bufconn.Listen(64 << 10)
		var serving sync.WaitGroup
		defer serving.Wait()
		defer listener.Close()
		serving.Go(func() { goAway(listener) })
		under, err := grpc.NewClient("passthrough:///n1", append(callstream.DialOptions(),
			grpc.WithTransportCredentials(insecure.NewCredentials()),
			grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return listener.DialContext(ctx) }),
		)...)
		if err != nil {
			t.Fatal(err)
		}
		conn := callstream.Over(under)
		defer conn.Close()
		began := time.Now()
		_, err = renew(t.Context(), conn, "k")
		if got := wire.FromCall(err, wire.Mutates); !errors.Is(got, lease.ErrOutcomeUnknown) || time.Since(began) > 0 {
			t.Errorf("after %v: %v", time.Since(began), got)
		}
	})
}

// goAway accepts one connection, and answers its first message with GOAWAY, as a server does that
// stops and has not processed any stream.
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
