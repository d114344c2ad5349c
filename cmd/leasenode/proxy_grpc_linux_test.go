package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/leasenode/leasenode/testcluster"
)

// grpcProxied is a real proxy, whose application speaks only gRPC.
type grpcProxied struct {
	*proxied
	app    *grpc.Server
	health *health.Server
	conn   *grpc.ClientConn
}

func startGRPCProxy(t *testing.T, cluster *testcluster.Cluster) *grpcProxied {
	p := &grpcProxied{health: health.NewServer()}
	p.proxied = launchProxy(t, cluster, "--key", "tenant_id: {key}", "--callback", "/test/Event",
		"--health", "/grpc.health.v1.Health/Check", "--drain-timeout", "100ms", "--access-log", "all")
	listener, err := net.Listen("tcp", p.upstream)
	require.NoError(t, err)
	p.app = grpc.NewServer(grpc.UnknownServiceHandler(p.echo))
	healthpb.RegisterHealthServer(p.app, p.health)
	go func() { _ = p.app.Serve(listener) }()
	t.Cleanup(p.app.Stop)
	p.awaitReady()
	p.conn, err = grpc.NewClient(strings.TrimPrefix(p.url, "http://"), grpc.WithTransportCredentials(insecure.NewCredentials()))
	require.NoError(t, err)
	t.Cleanup(func() { _ = p.conn.Close() })
	return p
}

// echo serves every method. It responds to each message with the message plus the key, so "a" for the key k gives
// "ak". The message "fail" ends the call with an error, and "silence" gets no response.
func (p *grpcProxied) echo(_ any, stream grpc.ServerStream) error {
	key := strings.Join(metadata.ValueFromIncomingContext(stream.Context(), "leasenode-key"), "")
	if key == "unknown" {
		return status.Error(codes.NotFound, "no such tenant")
	}
	for {
		var message wrapperspb.StringValue
		switch err := stream.RecvMsg(&message); {
		case errors.Is(err, io.EOF):
			return nil
		case err != nil:
			return err
		case message.Value == "fail":
			return status.Error(codes.DataLoss, "as requested")
		case message.Value == "silence":
			fmt.Fprintln(&p.seen, "silence")
		default:
			_ = stream.SendMsg(wrapperspb.String(message.Value + key))
		}
	}
}

// open begins a call with one message, and leaves the client's side open.
func (p *grpcProxied) open(key, message string) grpc.ClientStream {
	ctx, cancel := context.WithTimeout(metadata.AppendToOutgoingContext(p.t.Context(), "tenant_id", key), waitTimeout)
	p.t.Cleanup(cancel)
	stream, err := p.conn.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, "/test/Echo")
	require.NoError(p.t, err)
	_ = stream.SendMsg(wrapperspb.String(message)) // the next read reports a failure
	return stream
}

// nextMessage returns a message, or the name of the status code.
func nextMessage(stream grpc.ClientStream) string {
	var message wrapperspb.StringValue
	if err := stream.RecvMsg(&message); err != nil {
		return status.Code(err).String()
	}
	return message.Value
}

// Unary calls, streams and errors must pass through the owner's proxy, and through another proxy that forwards to it.
// The first call makes owner the owner of the key "k".
func TestProxyRoutesGRPC(t *testing.T) {
	t.Parallel()
	cluster := startNode(t)
	owner := startGRPCProxy(t, cluster)
	other := startGRPCProxy(t, cluster)
	for _, via := range []*grpcProxied{owner, other} {
		for _, text := range []string{"", strings.Repeat("x", 1<<20)} {
			var reply wrapperspb.StringValue
			require.NoError(t, via.conn.Invoke(metadata.AppendToOutgoingContext(t.Context(), "tenant_id", "k"), "/test/Echo", wrapperspb.String(text), &reply))
			require.Equal(t, text+"k", reply.Value)
		}
		stream := via.open("k", "a")
		require.Equal(t, "ak", nextMessage(stream))
		require.NoError(t, stream.SendMsg(wrapperspb.String("fail")))
		require.Equal(t, "DataLoss", nextMessage(stream))
		require.Equal(t, "DataLoss", nextMessage(via.open("k", "fail")))
		require.Equal(t, "NotFound", nextMessage(via.open("unknown", "a")))
		require.Equal(t, "InvalidArgument", nextMessage(via.open("..", "a")))
		for _, code := range []codes.Code{codes.OK, codes.DataLoss, codes.NotFound, codes.InvalidArgument} {
			via.awaitLine(fmt.Sprintf(`access: request: .*method=POST status=200 .* grpc_status=%d\b`, code))
		}
	}
	owner.health.Shutdown()
	owner.await("the proxy has a fault", func() bool { return strings.Contains(owner.get(owner.metrics+"/readyz"), ": application") })
}

// The owner stops or fails while four streams are idle: two direct and two forwarded, one of each without any response
// so far. All must end with Unavailable.
func TestProxyEndsIdleGRPCStreamsWithUnavailable(t *testing.T) {
	t.Parallel()
	for name, fault := range map[string]func(*grpcProxied){
		"shutdown":           func(p *grpcProxied) { p.terminate(p.t) },
		"application failed": func(p *grpcProxied) { p.app.Stop() },
		"proxy killed":       func(p *grpcProxied) { p.signal(p.t, syscall.SIGKILL) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			cluster := startNode(t)
			owner := startGRPCProxy(t, cluster)
			other := startGRPCProxy(t, cluster)
			var streams []grpc.ClientStream
			for _, via := range []*grpcProxied{owner, other} {
				started := via.open("k", "a")
				require.Equal(t, "ak", nextMessage(started))
				streams = append(streams, started, via.open("k", "silence"))
			}
			owner.awaitSeen("silence\nsilence\n")
			fault(owner)
			for i, stream := range streams {
				require.Equal(t, "Unavailable", nextMessage(stream), "stream %d", i)
			}
			// The last stream was forwarded, and has had no response. A pushback of -1 tells gRPC clients not to
			// retry it.
			require.Equal(t, []string{"-1"}, streams[3].Trailer().Get("grpc-retry-pushback-ms"))
		})
	}
}
