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
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	"github.com/leasenode/leasenode/api"
	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/internal/server/web"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/lease"
)

// The gateway lets a node serve its API over HTTP. These tests check that HTTP calls get the same limits, forwarding
// and authorization as gRPC calls. startWith starts the API on a fake node, and gauge reads one of its metrics.

// httpLinger outlasts the 500 ms for which net/http keeps a failed connection. A bubble must not end before that.
const httpLinger = time.Second

// serveHTTP serves the HTTP API of n until the test ends, and returns its address.
func serveHTTP(t *testing.T, n *testNode) string {
	t.Helper()
	handler, err := web.New(web.Config{Calls: n.gateway})
	require.NoError(t, err)
	listener := n.listen(t)
	server := &http.Server{Handler: handler}
	n.gateway.Configure(server)
	served := make(chan struct{})
	go func() {
		defer close(served)
		_ = server.Serve(api.OpenPort(listener, n.gateway, nil).HTTP())
	}()
	t.Cleanup(func() {
		_ = server.Close()
		handler.Close()
		<-served
		time.Sleep(httpLinger)
	})
	return listener.Addr().String()
}

// requestUnread sends a request to addr without reading the response. head is its method and path. A large response
// backs up at the node.
func (n *testNode) requestUnread(t *testing.T, addr, head, body string) net.Conn {
	t.Helper()
	conn := n.dial(t, addr)
	require.NoError(t, errOf(fmt.Fprintf(conn, "%s HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n%s", head, len(body), body)))
	return conn
}

// fullPageOfLargeRecords returns held leases that take about 4 MB to list.
func fullPageOfLargeRecords() (records []lease.Record) {
	for i := range lease.MaxPageSize {
		records = append(records, lease.Record{
			Key: fmt.Sprintf("k%04d", i), Owner: "o", Epoch: 1, LeaseUntil: at(9_000_000),
			Attributes: map[string]string{"a": strings.Repeat("x", largeValue)},
		})
	}
	return records
}

// A client requests a large response, and never reads it. That response occupies the node's memory, so it must count
// against the same budget as with gRPC, until the client disconnects.
func TestHTTPUnreadResponsesAreCounted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startWith(t, "n1", func(f *fakeNode, _ *api.Config) {
			f.leads = true
			f.leader = api.Leader{ID: "n1", APIAddr: "n1:7201"}
			f.propose = grantLarge
			f.records = fullPageOfLargeRecords()
		})
		addr := serveHTTP(t, n)
		renewals := strings.Repeat(`{"key": "k", "owner": "o", "epoch": 1, "ttl_ms": 1000},`, lease.MaxBatchRenew)
		fullBatch := `{"renewals": [` + strings.TrimSuffix(renewals, ",") + `]}`
		for _, c := range []struct{ head, body, metric string }{
			// Pages share a budget with watches.
			{head: "GET /v1/leases?page_size=1000", metric: pendingBytes},
			// The responses to batches count against another one.
			{head: "POST /v1/renew-batch", body: fullBatch, metric: unreadBytes},
		} {
			counted := func() bool { return gauge(t, n, c.metric) > 1<<20 }
			released := func() bool { return gauge(t, n, c.metric) == 0 }

			conn := n.requestUnread(t, addr, c.head, c.body)
			polltest.Eventually(t, 20*time.Second, c.head+" counts while it is not read", counted)
			_ = conn.Close()
			polltest.Eventually(t, 20*time.Second, c.head+" counts no longer", released)
		}
	})
}

// HTTP calls are counted, forwarded and given a deadline, like gRPC calls.
func TestHTTPCallsUseInterceptors(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader, follower := startPair(t)
		var left time.Duration
		leader.locked(func() {
			leader.propose = func(ctx context.Context, ms []protocol.Mutation) ([]protocol.Outcome, error) {
				deadline, _ := ctx.Deadline()
				left = time.Until(deadline)
				return grantLarge(ctx, ms)
			}
		})
		const body = `{"key": "small", "owner": "o", "epoch": 1, "ttl_ms": 1000}`
		result, err := follower.httpClient().Post("http://"+serveHTTP(t, follower)+"/v1/renew", "", strings.NewReader(body))
		require.NoError(t, err)
		defer result.Body.Close()
		text, err := io.ReadAll(result.Body)
		assert.NoError(t, err)
		assert.Equal(t, http.StatusOK, result.StatusCode)
		assert.Contains(t, string(text), `"leader":{"id":"n1"`)
		if left < 20*time.Second || left > 30*time.Second {
			t.Errorf("handler deadline is in %v, want the default timeout", left)
		}
		if calls := latencySamples(t, follower, "LeaseService/Renew"); calls != 1 {
			t.Errorf("the follower has counted %v calls, want 1", calls)
		}
	})
}

func TestHTTPPropagatesTraceContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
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
		result, err := n.httpClient().Do(request)
		require.NoError(t, err)
		_ = result.Body.Close()
		if traced != parent {
			t.Errorf("traceparent = %q, want the client's", traced)
		}
	})
}

// A node must reserve memory for a request's body before it decodes it. This body is not JSON, so the status shows how
// far it got: 429 if there was no memory to read it, and 400 if it reached the decoder.
func TestHTTPBodyCountsBeforeDecoding(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startWith(t, "n1", func(_ *fakeNode, n *api.Config) { n.Calls = api.NewCallBudget(256 << 10) })
		addr := serveHTTP(t, n)
		// A quarter of the budget (64 KiB) is for renewals, and the rest (192 KiB) for calls such as acquires. A body
		// of 40 KiB counts as 80, because its buffer grows by doubling, so it fits only as an acquire.
		for head, want := range map[string]string{"POST /v1/renew": "429", "POST /v1/acquire": "400"} {
			line, err := bufio.NewReader(n.requestUnread(t, addr, head, strings.Repeat("x", 40<<10))).ReadString('\n')
			if !strings.Contains(line, want) {
				t.Errorf("%s: got %q, %v, want %s", head, line, err, want)
			}
		}
		polltest.Eventually(t, 20*time.Second, "the memory is released", func() bool { return gauge(t, n, "leasenode_call_bytes") == 0 })
	})
}

// Each request announces a body and never sends it, so any response shows that the node has not waited for the
// body. See tokenPolicy for the tokens.
func TestHTTPDenialPrecedesTheBody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startWith(t, "n1", func(_ *fakeNode, n *api.Config) { n.Access = tokenPolicy(t) })
		const origin = "https://example.org"
		handler, err := web.New(web.Config{Calls: n.gateway, Origins: []string{origin}})
		require.NoError(t, err)
		server := &httptest.Server{
			Listener: api.OpenPort(n.listen(t), n.gateway, nil).HTTP(),
			Config:   &http.Server{Handler: handler},
		}
		n.gateway.Configure(server.Config)
		server.Start()
		defer server.Close()

		for _, c := range []struct {
			token  string
			status int
		}{
			{token: "", status: http.StatusUnauthorized},
			{token: "eve", status: http.StatusForbidden},                   // valid, but no rule names her
			{token: "a.forged.jwt", status: http.StatusServiceUnavailable}, // the issuer's keys are not fetched yet
		} {
			conn := n.dial(t, server.Listener.Addr().String())
			_, _ = fmt.Fprintf(conn, "POST /v1/renew HTTP/1.1\r\nHost: localhost\r\n"+
				"Origin: %s\r\nAuthorization: Bearer %s\r\nContent-Length: 1000\r\n\r\n", origin, c.token)
			response, err := http.ReadResponse(bufio.NewReader(conn), nil)
			if assert.NoError(t, err, "token %q", c.token) {
				assert.Equal(t, c.status, response.StatusCode, "token %q", c.token)
				// Without this header, a browser would hide the denial from its page.
				assert.Equal(t, origin, response.Header.Get("Access-Control-Allow-Origin"), "token %q", c.token)
			}
			_ = conn.Close()
		}

		// The forged token does not count as UNAVAILABLE, or a stranger could raise alerts.
		counted := requestsByCode(t, n)
		assert.EqualValues(t, 2, counted["UNAUTHENTICATED"], "the empty and the forged token")
		assert.EqualValues(t, 1, counted["FORBIDDEN"], "eve's token")
	})
}
