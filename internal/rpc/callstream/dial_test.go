package callstream_test

import (
	"context"
	"errors"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/rpc/callstream"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// dialWith connects to addr with options.
func dialWith(t *testing.T, addr string, options ...grpc.DialOption) leasepb.LeaseServiceClient {
	t.Helper()
	conn, err := grpc.NewClient("passthrough:///"+addr, append(options, grpc.WithTransportCredentials(insecure.NewCredentials()))...)
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	return leasepb.NewLeaseServiceClient(conn)
}

func listen(t *testing.T) net.Listener {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { _ = l.Close() })
	return l
}

func TestUnsentRequestIsUnavailable(t *testing.T) {
	closed := listen(t)
	_ = closed.Close()
	silent := listen(t) // accepts connections, but never speaks HTTP/2
	for _, addr := range []string{closed.Addr().String(), silent.Addr().String()} {
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		_, failed := dialWith(t, addr, callstream.DialOptions()...).Renew(ctx, &leasepb.RenewRequest{})
		if err := wire.FromCall(failed, wire.Mutates); !errors.Is(err, lease.ErrUnavailable) || errors.Is(err, lease.ErrOutcomeUnknown) {
			t.Errorf("Renew at %s = %v, want only ErrUnavailable", addr, err)
		}
	}
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	_, failed := dialWith(t, silent.Addr().String(), callstream.DialOptions()...).Renew(ended, &leasepb.RenewRequest{})
	if err := wire.FromCall(failed, wire.Mutates); !errors.Is(err, lease.ErrUnavailable) || !errors.Is(err, context.Canceled) {
		t.Errorf("canceled Renew = %v, want ErrUnavailable and Canceled", err)
	}
}

// Encoding adds 4 bytes to the key. So the first request is exactly at the limit, and fails only because
// nothing listens.
func TestOversizedRequestIsNotSent(t *testing.T) {
	closed := listen(t)
	_ = closed.Close()
	client := dialWith(t, closed.Addr().String(), callstream.DialOptions()...)
	_, failed := client.Renew(t.Context(), &leasepb.RenewRequest{Key: strings.Repeat("k", wire.MaxRequestBytes-4)})
	if err := wire.FromCall(failed, wire.Mutates); !errors.Is(err, lease.ErrUnavailable) {
		t.Errorf("Renew at the size limit = %v, want ErrUnavailable", err)
	}
	_, failed = client.Renew(t.Context(), &leasepb.RenewRequest{Key: strings.Repeat("k", wire.MaxRequestBytes-3)})
	var exhausted *lease.ExhaustedError
	if err := wire.FromCall(failed, wire.Mutates); !errors.As(err, &exhausted) || exhausted.Limit != wire.MaxRequestBytes {
		t.Errorf("Renew over the size limit = %v, want an ExhaustedError with the limit", err)
	}
}

// The request is never sent, but without the dial options, nothing records that.
func TestOutcomeIsUnknownWithoutDialOptions(t *testing.T) {
	closed := listen(t)
	_ = closed.Close()
	_, failed := dialWith(t, closed.Addr().String()).Renew(t.Context(), &leasepb.RenewRequest{})
	if err := wire.FromCall(failed, wire.Mutates); !errors.Is(err, lease.ErrOutcomeUnknown) {
		t.Errorf("Renew = %v, want ErrOutcomeUnknown", err)
	}
}

// hangingServer is a server that reads a renewal and never responds.
type hangingServer struct {
	leasepb.UnimplementedLeaseServiceServer
	got chan struct{}
}

func (h hangingServer) Renew(ctx context.Context, _ *leasepb.RenewRequest) (*leasepb.Result, error) {
	close(h.got)
	<-ctx.Done()
	return nil, ctx.Err()
}

func TestSentRequestWithoutResponseIsUnknown(t *testing.T) {
	l, h, server := listen(t), hangingServer{got: make(chan struct{})}, grpc.NewServer()
	leasepb.RegisterLeaseServiceServer(server, h)
	served := make(chan struct{})
	go func() { defer close(served); _ = server.Serve(l) }()
	t.Cleanup(func() { server.Stop(); <-served })

	ctx, cancel := context.WithCancel(t.Context())
	go func() { <-h.got; cancel() }()
	_, failed := dialWith(t, l.Addr().String(), callstream.DialOptions()...).Renew(ctx, &leasepb.RenewRequest{})
	if err := wire.FromCall(failed, wire.Mutates); !errors.Is(err, lease.ErrOutcomeUnknown) || !errors.Is(err, context.Canceled) {
		t.Errorf("Renew = %v, want ErrOutcomeUnknown and Canceled", err)
	}
}
