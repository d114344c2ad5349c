package api_test

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	"github.com/leasenode/leasenode/api"
	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/internal/server/web"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/lease"
)

// serveHTTP serves the HTTP API of n until the test ends, and returns its address.
func serveHTTP(t *testing.T, n *testNode) string {
	t.Helper()
	handler, err := web.New(web.Config{Calls: n.gateway})
	require.NoError(t, err)
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	server := &http.Server{Handler: handler}
	n.gateway.Configure(server)
	served := make(chan struct{})
	go func() { defer close(served); _ = server.Serve(api.OpenPort(listener, n.gateway, nil).HTTP()) }()
	t.Cleanup(func() { _ = server.Close(); handler.Close(); <-served })
	return listener.Addr().String()
}

// requestUnread sends a request to addr without reading the response.
func requestUnread(t *testing.T, addr, head, body string) net.Conn {
	t.Helper()
	conn, err := (&net.Dialer{}).DialContext(testContext(t), "tcp", addr)
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	require.NoError(t, conn.(*net.TCPConn).SetReadBuffer(4<<10))
	require.NoError(t, errOf(fmt.Fprintf(conn, "%s HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n%s", head, len(body), body)))
	return conn
}

// Unread pages, watches and batches count against the same budgets as with gRPC, until the client
// disconnects.
func TestHTTPUnreadResponsesAreCounted(t *testing.T) {
	n := startWith(t, "n1", func(f *fakeNode, _ *api.Config) {
		f.leads, f.leader, f.propose = true, api.Leader{ID: "n1", APIAddr: "n1:7201"}, grantLarge
		for i := range lease.MaxPageSize {
			f.records = append(f.records, lease.Record{Key: fmt.Sprintf("k%04d", i), Owner: "o", Epoch: 1, LeaseUntil: at(9_000_000), Attributes: map[string]string{"a": strings.Repeat("x", largeValue)}})
		}
	})
	addr := serveHTTP(t, n)
	renewals := strings.Repeat(`{"key": "k", "owner": "o", "epoch": 1, "ttl_ms": 1000},`, lease.MaxBatchRenew)
	for _, c := range []struct{ head, body, metric string }{
		{"GET /v1/leases?page_size=1000", "", pendingBytes},
		{"POST /v1/renew-batch", `{"renewals": [` + strings.TrimSuffix(renewals, ",") + `]}`, unreadBytes},
	} {
		conn := requestUnread(t, addr, c.head, c.body)
		polltest.Eventually(t, 20*time.Second, c.head+" counts while it is not read", func() bool { return gauge(t, n, c.metric) > 1<<20 })
		_ = conn.Close()
		polltest.Eventually(t, 20*time.Second, c.head+" counts no longer", func() bool { return gauge(t, n, c.metric) == 0 })
	}
}

// HTTP calls are counted, forwarded and given a deadline, like gRPC calls.
func TestHTTPCallsUseInterceptors(t *testing.T) {
	leader, follower := startPair(t)
	var left time.Duration
	leader.locked(func() {
		leader.propose = func(ctx context.Context, ms []lease.Mutation) ([]lease.Outcome, error) {
			deadline, _ := ctx.Deadline()
			left = time.Until(deadline)
			return grantLarge(ctx, ms)
		}
	})
	result, err := http.Post("http://"+serveHTTP(t, follower)+"/v1/renew", "", strings.NewReader(`{"key": "small", "owner": "o", "epoch": 1, "ttl_ms": 1000}`))
	require.NoError(t, err)
	defer result.Body.Close()
	text, err := io.ReadAll(result.Body)
	if err != nil || result.StatusCode != http.StatusOK || !strings.Contains(string(text), `"leader":{"id":"n1"`) {
		t.Errorf("POST /v1/renew = %d, %s, %v, want 200 with leader n1", result.StatusCode, text, err)
	}
	if left < 20*time.Second || left > 30*time.Second {
		t.Errorf("handler deadline is in %v, want the default timeout", left)
	}
	if calls := latencySamples(t, follower, "LeaseService/Renew"); calls != 1 {
		t.Errorf("the follower has counted %v calls, want 1", calls)
	}
}

func TestHTTPPropagatesTraceContext(t *testing.T) {
	const parent = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01"
	traced := ""
	n := startWith(t, "n1", func(f *fakeNode, node *api.Config) {
		f.leads, f.leader = true, api.Leader{ID: "n1", APIAddr: "n1:7201"}
		node.Trace = func(ctx context.Context, request any, info *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
			if info.FullMethod == leasepb.LeaseService_Get_FullMethodName {
				traced = wire.ReceivedTraceparent(ctx)
			}
			return handle(ctx, request)
		}
	})
	request, err := http.NewRequestWithContext(testContext(t), http.MethodGet, "http://"+serveHTTP(t, n)+"/v1/lease?key=k", nil)
	require.NoError(t, err)
	request.Header.Set("traceparent", parent)
	result, err := http.DefaultClient.Do(request)
	require.NoError(t, err)
	_ = result.Body.Close()
	if traced != parent {
		t.Errorf("traceparent = %q, want the client's", traced)
	}
}

// The body is not JSON. It gets 429 if there is no memory to read it, and 400 if it reaches the decoder.
func TestHTTPBodyCountsBeforeDecoding(t *testing.T) {
	n := startWith(t, "n1", func(_ *fakeNode, n *api.Config) { n.Calls = api.NewCallBudget(256 << 10) })
	addr := serveHTTP(t, n)
	// A body of 40 KiB counts twice. That fits the 192 KiB for acquires, but not the 64 KiB for renewals.
	for head, want := range map[string]string{"POST /v1/renew": "429", "POST /v1/acquire": "400"} {
		line, err := bufio.NewReader(requestUnread(t, addr, head, strings.Repeat("x", 40<<10))).ReadString('\n')
		if !strings.Contains(line, want) {
			t.Errorf("%s: got %q, %v, want %s", head, line, err, want)
		}
	}
	polltest.Eventually(t, 20*time.Second, "the memory is released", func() bool { return gauge(t, n, "leasenode_call_bytes") == 0 })
}

// Each request announces a body and never sends it, so any response shows that the node has not waited for the
// body. See tokenPolicy for the tokens.
func TestHTTPDenialPrecedesTheBody(t *testing.T) {
	n := startWith(t, "n1", func(_ *fakeNode, n *api.Config) { n.Access = tokenPolicy(t) })
	const origin = "https://example.org"
	handler, err := web.New(web.Config{Calls: n.gateway, Origins: []string{origin}})
	require.NoError(t, err)
	server := httptest.NewUnstartedServer(handler)
	server.Listener = api.OpenPort(server.Listener, n.gateway, nil).HTTP()
	n.gateway.Configure(server.Config)
	server.Start()
	defer server.Close()
	for token, want := range map[string]int{"": http.StatusUnauthorized, "eve": http.StatusForbidden, "a.forged.jwt": http.StatusServiceUnavailable} {
		conn, err := net.Dial("tcp", server.Listener.Addr().String())
		require.NoError(t, err)
		_, _ = fmt.Fprintf(conn, "POST /v1/renew HTTP/1.1\r\nHost: localhost\r\nOrigin: %s\r\nAuthorization: Bearer %s\r\nContent-Length: 1000\r\n\r\n", origin, token)
		response, err := http.ReadResponse(bufio.NewReader(conn), nil)
		if err != nil || response.StatusCode != want || response.Header.Get("Access-Control-Allow-Origin") != origin {
			t.Errorf("token %q: got %+v, %v, want status %d with CORS headers", token, response, err, want)
		}
		_ = conn.Close()
	}
	if counted := requestsByCode(t, n); counted["UNAUTHENTICATED"] != 2 || counted["FORBIDDEN"] != 1 {
		t.Errorf("counted %v, want 2 UNAUTHENTICATED and 1 FORBIDDEN", counted)
	}
}
