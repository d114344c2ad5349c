package callstream_test

import (
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/rpc/callstream"
	"github.com/leasenode/leasenode/internal/rpc/streampb"
)

// BenchmarkCalls compares the transport overhead of unary calls and call streams over loopback.
func BenchmarkCalls(b *testing.B) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		b.Fatal(err)
	}
	s := &fakeServer{stream: replyWithoutRecording}
	server := grpc.NewServer()
	leasepb.RegisterLeaseServiceServer(server, s)
	streampb.RegisterCallStreamServiceServer(server, s)
	served := make(chan struct{})
	go func() { defer close(served); _ = server.Serve(l) }()
	defer func() { server.Stop(); <-served }()
	grpcConn, err := grpc.NewClient("passthrough:///"+l.Addr().String(), append(callstream.DialOptions(), grpc.WithTransportCredentials(insecure.NewCredentials()))...)
	if err != nil {
		b.Fatal(err)
	}
	conn := callstream.Over(grpcConn)
	defer conn.Close()
	for _, callers := range []int{1, 32, 256} {
		for name, over := range map[string]grpc.ClientConnInterface{"unary": grpcConn, "stream": conn} {
			b.Run(fmt.Sprintf("%s/%d", name, callers), func(b *testing.B) { callFrom(b, callers, over) })
		}
	}
}

// replyWithoutRecording is like replyToAll, but does not record the calls.
func replyWithoutRecording(_ *fakeServer, stream bidi) error {
	for {
		message, err := stream.Recv()
		if err != nil {
			return nil
		}
		if err := stream.Send(repliesTo(message.GetCalls())); err != nil {
			return err
		}
	}
}

// callFrom divides b.N calls among callers.
func callFrom(b *testing.B, callers int, over grpc.ClientConnInterface) {
	var left atomic.Int64
	left.Store(int64(b.N))
	var calling sync.WaitGroup
	b.ResetTimer()
	for range callers {
		calling.Go(func() {
			for left.Add(-1) >= 0 {
				if _, err := renew(b.Context(), over, "k"); err != nil {
					b.Error(err)
					return
				}
			}
		})
	}
	calling.Wait()
}
