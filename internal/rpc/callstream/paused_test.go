package callstream_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/rpc/callstream"
	"github.com/leasenode/leasenode/internal/rpc/streampb"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// A client sends its calls over one shared gRPC stream, and falls back to an ordinary "unary" call if that is rejected.
// These tests cover a stream that is idle, or whose server is paused.
//
// They run on the fake clock of a synctest bubble. A fakeServer (server_test.go) counts what it receives, and
// with replyToAll, echoes the key of each call.

// server simulates a process that can be paused: it then accepts connections and buffers data, but
// reads nothing. It runs in a bubble.
type server struct {
	*bufconn.Listener
	mu      sync.Mutex
	running chan struct{} // closed while it runs
}

func (s *server) Accept() (net.Conn, error) {
	conn, err := s.Listener.Accept()
	return &stoppedConn{Conn: conn, server: s, closed: make(chan struct{})}, err
}

func (s *server) stop() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.running = make(chan struct{})
}

func (s *server) resume() {
	s.mu.Lock()
	defer s.mu.Unlock()
	close(s.running)
}

// stoppedConn withholds what it has read while its server is paused.
type stoppedConn struct {
	net.Conn
	server *server
	once   sync.Once
	closed chan struct{}
}

func (c *stoppedConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.server.mu.Lock()
	running := c.server.running
	c.server.mu.Unlock()
	select {
	case <-running:
	case <-c.closed:
	}
	return n, err
}

func (c *stoppedConn) Close() error {
	c.once.Do(func() { close(c.closed) })
	return c.Conn.Close()
}

// runInBubble serves s until the test ends, and returns a client connection.
func runInBubble(t *testing.T, s *fakeServer) (*server, *callstream.Conn) {
	t.Helper()
	pausable := &server{Listener: bufconn.Listen(64 << 10), running: make(chan struct{})}
	close(pausable.running)
	g := grpc.NewServer(grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{
		MinTime:             5 * time.Second,
		PermitWithoutStream: true,
	}))
	leasepb.RegisterLeaseServiceServer(g, s)
	streampb.RegisterCallStreamServiceServer(g, s)
	served := make(chan struct{})
	go func() {
		defer close(served)
		_ = g.Serve(pausable)
	}()
	t.Cleanup(func() {
		g.Stop()
		<-served
	})
	grpcConn, err := grpc.NewClient("passthrough:///n1", append(callstream.DialOptions(),
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{
			Time:                10 * time.Second,
			Timeout:             3 * time.Second,
			PermitWithoutStream: true,
		}),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
			return pausable.DialContext(ctx)
		}),
	)...)
	require.NoError(t, err)
	conn := callstream.Over(grpcConn)
	t.Cleanup(func() { _ = conn.Close() })
	return pausable, conn
}

// Every 5 s, a stream checks whether it has had a call since the previous check, and closes if not. Rounds of calls
// that are 10 s apart therefore arrive just as it closes. Each call must still be executed exactly once.
func TestCallRacesWithIdleClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const rounds, callers = 300, 4
		s := &fakeServer{stream: replyToAll}
		_, conn := runInBubble(t, s)
		for round := range rounds {
			var calling sync.WaitGroup
			for caller := range callers {
				calling.Go(func() {
					key := fmt.Sprintf("%d-%d", round, caller)
					if got, err := renew(t.Context(), conn, key); err != nil || got != key {
						t.Errorf("renew(%q) = %q, %v, want the key echoed", key, got, err)
					}
				})
			}
			calling.Wait()
			time.Sleep(10 * time.Second) // the idle check runs every 5 s
		}
		time.Sleep(10 * time.Second)
		synctest.Wait()
		c := s.counts()
		assert.Equal(t, rounds*callers, c.calls, "calls")
		assert.Zero(t, c.unary, "unary calls")
		assert.GreaterOrEqual(t, c.streams, 2, "streams")
		assert.Equal(t, c.streams, c.ended, "ended streams")
	})
}

// Calls to a paused server return by their deadline. One reported as not applied must not be executed
// when the server resumes.
func TestPausedServerOutcomes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &fakeServer{stream: replyToAll}
		server, conn := runInBubble(t, s)
		if _, err := renew(t.Context(), conn, "before"); err != nil {
			t.Fatal(err)
		}
		server.stop()
		notApplied, unknown := callUntilTimeout(t, conn)
		if len(notApplied) == 0 || len(unknown) == 0 {
			t.Errorf("%d calls are unavailable and %d unknown, want some of each", len(notApplied), len(unknown))
		}
		server.resume()
		if _, err := renew(t.Context(), conn, "after"); err != nil {
			t.Error(err)
		}
		for _, message := range s.sent() {
			for _, call := range message {
				for _, key := range notApplied {
					if strings.Contains(string(call.GetRequest()), key) {
						t.Errorf("%s reached the server, but was reported as not applied", key)
					}
				}
			}
		}
		if c := s.counts(); c.streams != 1 {
			t.Errorf("server counted %+v, want 1 stream", c)
		}
	})
}

// callUntilTimeout makes 400 calls of 4 kB with a timeout of 1 s, which is more than the connection can buffer. It
// returns the keys of the calls that never left the client (notApplied), and of those that did (unknown).
func callUntilTimeout(t *testing.T, conn grpc.ClientConnInterface) (notApplied, unknown []string) {
	t.Helper()
	began := time.Now()
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	var mu sync.Mutex
	var calling sync.WaitGroup
	for n := range 400 {
		calling.Go(func() {
			key := fmt.Sprintf("<%d>", n)
			_, err := leasepb.NewLeaseServiceClient(conn).Renew(ctx, &leasepb.RenewRequest{
				Key:   key,
				Owner: strings.Repeat("k", 4000),
			})
			mu.Lock()
			defer mu.Unlock()
			err = wire.FromCall(err, wire.Mutates)
			switch {
			case !errors.Is(err, context.DeadlineExceeded):
				t.Errorf("Renew(%s) = %v, want DeadlineExceeded", key, err)
			case errors.Is(err, lease.ErrUnavailable):
				notApplied = append(notApplied, key)
			case errors.Is(err, lease.ErrOutcomeUnknown):
				unknown = append(unknown, key)
			}
		})
	}
	calling.Wait()
	if took := time.Since(began); took != time.Second {
		t.Errorf("the calls returned after %v, want 1s", took)
	}
	return notApplied, unknown
}

// A call without a deadline fails when the paused server misses a keepalive ping. The client pings after 10 s of
// silence, and waits for 3 s. The next call then needs a second stream.
func TestPausedServerFailsKeepalive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &fakeServer{stream: replyToAll}
		server, conn := runInBubble(t, s)
		if _, err := renew(t.Context(), conn, "before"); err != nil {
			t.Fatal(err)
		}
		server.stop()
		began := time.Now()
		_, err := renew(t.Context(), conn, "k")
		got := wire.FromCall(err, wire.Mutates)
		if !errors.Is(got, lease.ErrOutcomeUnknown) || time.Since(began) > 25*time.Second {
			t.Errorf("Renew after %v: %v, want ErrOutcomeUnknown within 25s", time.Since(began), err)
		}
		server.resume()
		time.Sleep(5 * time.Second)
		if _, err := renew(t.Context(), conn, "after"); err != nil {
			t.Error(err)
		}
		if c := s.counts(); c.streams != 2 {
			t.Errorf("server counted %+v, want 2 streams", c)
		}
	})
}

// The server keeps each idle stream open after the client has closed its side. The client must cancel it within
// the 30 s between calls.
func TestStreamIsCanceledIfServerIgnoresClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &fakeServer{stream: func(s *fakeServer, stream bidi) error {
			err := replyToAll(s, stream)
			<-stream.Context().Done()
			return err
		}}
		_, conn := runInBubble(t, s)
		for range 3 {
			if _, err := renew(t.Context(), conn, "k"); err != nil {
				t.Fatal(err)
			}
			time.Sleep(30 * time.Second)
		}
		if c := s.counts(); c.streams != 3 || c.ended != 3 {
			t.Errorf("server counted %+v, want 3 streams, all ended", c)
		}
	})
}

func TestIdleStreamIsClosed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &fakeServer{stream: replyToAll}
		_, conn := runInBubble(t, s)
		for _, pause := range []int{0, 4, 4, 4, 4, 11} { // a stream closes after 5 to 10 s without calls
			time.Sleep(time.Duration(pause) * time.Second)
			if _, err := renew(t.Context(), conn, "k"); err != nil {
				t.Error(err)
			}
		}
		if c := s.counts(); c.streams != 2 || c.ended != 1 || c.calls != 6 || c.unary != 0 {
			t.Errorf("server counted %+v, want 6 calls, and a new stream only after the long pause", c)
		}
	})
}

// A stream that carries 20 calls is rejected for its token. The token may just have expired, so one call retries as a
// unary call. If that is rejected too, the other 19 must fail without a retry. If it succeeds, they must all retry.
func TestUnauthenticatedCallsShareOneRejection(t *testing.T) {
	denied := status.Error(codes.Unauthenticated, "wrong token")
	// want is the server's response to a unary call, and unary is how many of those it must receive.
	for want, unary := range map[error]int{denied: 1, nil: 20} {
		synctest.Test(t, func(t *testing.T) {
			s := &fakeServer{renewErr: want, stream: func(*fakeServer, bidi) error {
				time.Sleep(time.Second) // all calls join the stream
				return denied
			}}
			_, conn := runInBubble(t, s)
			errs := make(chan error, 20)
			for range cap(errs) {
				go func() {
					_, err := renew(t.Context(), conn, "k")
					errs <- err
				}()
			}
			for range cap(errs) {
				require.Equal(t, status.Code(want), status.Code(<-errs))
			}
			require.Equal(t, unary, s.counts().unary)
		})
	}
}
