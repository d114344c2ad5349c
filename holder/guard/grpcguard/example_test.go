package grpcguard_test

import (
	"context"
	"fmt"
	"net"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health"
	"google.golang.org/grpc/health/grpc_health_v1"

	"github.com/leasenode/leasenode/holder/guard"
	"github.com/leasenode/leasenode/holder/guard/grpcguard"
	"github.com/leasenode/leasenode/holder/guard/guardtest"
)

// The health service stands in for your own. In production, use a durable guard such as
// fileguard, and send guard.TokenOf(l).
func ExampleServer() {
	server := grpc.NewServer(grpc.UnaryInterceptor(grpcguard.Server{
		Guard: guardtest.NewMemory(),
		KeyOf: func(string, any) string { return "accounts/7" }, // derive it from the request
	}.Unary))
	grpc_health_v1.RegisterHealthServer(server, health.NewServer())
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		panic(err)
	}
	go func() { _ = server.Serve(listener) }()
	defer server.Stop()

	conn, err := grpc.NewClient(listener.Addr().String(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		panic(err)
	}
	defer conn.Close()
	for _, epoch := range []uint64{2, 1} {
		ctx := grpcguard.WithToken(context.Background(), guard.Token{Key: "accounts/7", Epoch: epoch})
		_, err := grpc_health_v1.NewHealthClient(conn).Check(ctx, &grpc_health_v1.HealthCheckRequest{})
		fmt.Println(grpcguard.ErrorOf(err))
	}
	// Output:
	// <nil>
	// stale fencing token for "accounts/7": epoch 1 is older than 2; the key has a new owner, stop writing
}
