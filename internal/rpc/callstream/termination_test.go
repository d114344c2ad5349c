package callstream_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/leasenode/leasenode/internal/rpc/callstream"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// These tests end a stream in various ways, and check what its calls report. ErrUnavailable guarantees that a
// call was not executed. Whenever that is uncertain, the error must be ErrOutcomeUnknown.

// The server reads a call, and ends the stream without a reply. Even a status such as "held" then describes the stream,
// and must not be mistaken for the call's result. The next call opens a new stream.
func TestBrokenStreamOutcomeIsUnknown(t *testing.T) {
	held := wire.StatusOf(&lease.HeldError{Record: lease.Record{Key: "k"}}, wire.Leader{}).Err()
	for name, end := range map[string]error{
		"unavailable":    status.Error(codes.Unavailable, "the connection broke"),
		"held":           held,
		"no error":       nil,
		"internal error": status.Error(codes.Internal, "a bug"),
	} {
		t.Run(name, func(t *testing.T) {
			s := &fakeServer{stream: func(s *fakeServer, stream bidi) error {
				if _, err := s.receive(stream); err != nil {
					return err
				}
				return end
			}}
			conn := startServer(t, s)
			for n := range 2 {
				_, err := renew(t.Context(), conn, "k")
				got := wire.FromCall(err, wire.Mutates)
				if wire.IsServerStatus(err) || !errors.Is(got, lease.ErrOutcomeUnknown) {
					t.Errorf("Renew = %v, want ErrOutcomeUnknown without a server status", got)
				}
				if c := s.counts(); c.streams != n+1 || c.unary != 0 {
					t.Errorf("after %d calls, server counted %+v, want one stream each and no unary calls", n+1, c)
				}
			}
		})
	}
}

func TestUnsentCallIsUnavailable(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer l.Close() // accepts connections, but never speaks HTTP/2
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	_, err = renew(ctx, dial(t, l.Addr().String()), "k")
	if !errors.Is(wire.FromCall(err, wire.Mutates), lease.ErrUnavailable) {
		t.Errorf("silent server: got %v, want ErrUnavailable", err)
	}
	_, err = renew(t.Context(), dial(t, "127.0.0.1:1"), "k")
	if !errors.Is(wire.FromCall(err, wire.Mutates), lease.ErrUnavailable) {
		t.Errorf("connection refused: got %v, want ErrUnavailable", err)
	}
}

// On a new stream, each of these errors would mean that the stream was rejected, and no call executed. But a stream
// that has replied was accepted. A call in flight may then have been applied, and must not be resent as a unary call.
func TestNoUnaryFallbackAfterAReply(t *testing.T) {
	for _, end := range []error{
		status.Error(codes.Unimplemented, "from a proxy"),
		status.Error(codes.Unauthenticated, "from a proxy"),
		status.Error(codes.PermissionDenied, "from a proxy"),
		status.Error(codes.Unavailable, wire.HTTPStatusPrefix+"429"),
		wire.StatusOf(lease.ErrUnavailable, wire.Leader{}).Err(),
		wire.StatusOf(lease.ErrUnauthenticated, wire.Leader{}).Err(),
		wire.StatusOf(&lease.ExhaustedError{Resource: callstream.StreamsResource}, wire.Leader{}).Err(),
	} {
		t.Run(status.Code(end).String(), func(t *testing.T) { checkNoUnaryFallback(t, end) })
	}
}

// checkNoUnaryFallback runs a server that replies to the first call of each stream, and ends the stream with
// end after it has read the second.
func checkNoUnaryFallback(t *testing.T, end error) {
	s := &fakeServer{stream: func(s *fakeServer, stream bidi) error {
		calls, err := s.receive(stream)
		if err != nil {
			return err
		}
		if err := stream.Send(repliesTo(calls)); err != nil {
			return err
		}
		_, err = s.receive(stream)
		if err != nil {
			return err
		}
		return end
	}}
	conn := startServer(t, s)
	for n := range 2 {
		if _, err := renew(t.Context(), conn, "k"); err != nil {
			t.Error(err)
		}
		_, err := renew(t.Context(), conn, "k")
		if !errors.Is(wire.FromCall(err, wire.Mutates), lease.ErrOutcomeUnknown) {
			t.Errorf("second Renew = %v, want ErrOutcomeUnknown", err)
		}
		if c := s.counts(); c.unary != 0 || c.streams != n+1 {
			t.Errorf("server counted %+v, want one stream per round and no unary calls", c)
		}
	}
}

// The server acts as a reverse proxy that fails streams and unary calls alike, with each gRPC error code in turn. Only
// three codes show that the call was turned away before it was executed.
func TestProxyErrorIsUnknownUnlessItIsARejection(t *testing.T) {
	for code := codes.Canceled; code <= codes.Unauthenticated; code++ {
		want := lease.CodeOutcomeUnknown
		failure := status.Error(code, "from a proxy")
		if code == codes.Unimplemented || code == codes.Unauthenticated || code == codes.PermissionDenied {
			want = lease.CodeUnavailable
		}
		conn := startServer(t, &fakeServer{renewErr: failure, stream: func(s *fakeServer, stream bidi) error {
			_, _ = s.receive(stream)
			return failure
		}})
		_, err := renew(t.Context(), conn, "k")
		require.Equal(t, want, lease.CodeOf(wire.FromCall(err, wire.Mutates)), code)
	}
}

// A node rejects a stream in this way until it has fetched the key that signed the token.
func TestRejectedStreamIsUnavailable(t *testing.T) {
	conn := startServer(t, &fakeServer{stream: func(s *fakeServer, stream bidi) error {
		_, _ = s.receive(stream)
		return wire.StatusOf(lease.ErrUnavailable, wire.Leader{}).Err()
	}})
	_, err := renew(t.Context(), conn, "k")
	require.Equal(t, lease.CodeUnavailable, lease.CodeOf(wire.FromCall(err, wire.Mutates)))
}

// A reverse proxy responds with a plain HTTP status. If the status rejects the request for its headers, the call was
// not executed. With any other, the proxy may already have forwarded the call.
func TestHTTPStatusIsUnknownUnlessItRejectsTheHeaders(t *testing.T) {
	for want, statuses := range map[lease.Code][]int{
		lease.CodeUnavailable:    {401, 404, 415, 421, 429, 431},
		lease.CodeOutcomeUnknown: {200, 400, 405, 408, 413, 499, 502, 503, 504},
	} {
		for _, code := range statuses {
			proxy := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				_, _ = r.Body.Read(make([]byte, 1))
				http.Error(w, "from a proxy", code)
			}))
			proxy.Config.Protocols = new(http.Protocols)
			proxy.Config.Protocols.SetUnencryptedHTTP2(true)
			proxy.Start()
			t.Cleanup(proxy.Close)
			_, err := renew(t.Context(), dial(t, proxy.Listener.Addr().String()), "k")
			require.Equal(t, want, lease.CodeOf(wire.FromCall(err, wire.Mutates)), err)
			require.ErrorContains(t, wire.FromCall(err, wire.Mutates),
				fmt.Sprintf("responded with status %d (%s))", code, http.StatusText(code)))
		}
	}
}

func TestCloseFailsCallsInFlight(t *testing.T) {
	s := &fakeServer{stream: silent}
	conn := startServer(t, s)
	ended := make(chan error)
	go func() {
		_, err := renew(t.Context(), conn, "k")
		ended <- err
	}()
	eventually(t, s, "the call", func(c counts) bool { return c.calls == 1 })
	if err := conn.Close(); err != nil {
		t.Error(err)
	}
	if err := <-ended; !errors.Is(wire.FromCall(err, wire.Mutates), lease.ErrOutcomeUnknown) {
		t.Errorf("call in flight: got %v, want ErrOutcomeUnknown", err)
	}
	if _, err := renew(t.Context(), conn, "k"); !errors.Is(wire.FromCall(err, wire.Mutates), lease.ErrUnavailable) {
		t.Errorf("call after Close: got %v, want ErrUnavailable", err)
	}
}

// The connection closes under load. A dump of all goroutines right afterward must show none of the stream's.
func TestCloseWaitsForGoroutines(t *testing.T) {
	for _, serve := range []func(*fakeServer, bidi) error{silent, replyToAll} {
		s := &fakeServer{stream: serve}
		conn := startServer(t, s)
		var callers sync.WaitGroup
		for range 20 {
			callers.Go(func() {
				for { // until it is closed
					if _, err := renew(t.Context(), conn, "k"); err != nil {
						return
					}
				}
			})
		}
		eventually(t, s, "calls", func(c counts) bool { return c.calls >= 20 })
		if err := conn.Close(); err != nil {
			t.Error(err)
		}
		stacks := make([]byte, 4<<20)
		stacks = stacks[:runtime.Stack(stacks, true)]
		for _, loop := range []string{").run(", ").sendLoop(", ").receiveLoop("} {
			if strings.Contains(string(stacks), "callstream.(*stream"+loop) {
				t.Errorf("%q still runs after Close", loop)
			}
		}
		callers.Wait()
	}
}
