package web_test

import (
	"bufio"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/api/leasepb"
)

// pipeListener is a listener whose connections are in memory, so that they work in a bubble.
type pipeListener struct{ conns chan net.Conn }

func (p pipeListener) Accept() (net.Conn, error) {
	conn, ok := <-p.conns
	if !ok {
		return nil, net.ErrClosed
	}
	return conn, nil
}

func (p pipeListener) Close() error   { return nil }
func (p pipeListener) Addr() net.Addr { return &net.TCPAddr{} }

// dial returns an in-memory connection to handler. Call it in a bubble.
func dial(t *testing.T, handler http.Handler) net.Conn {
	t.Helper()
	p := pipeListener{make(chan net.Conn, 1)}
	client, server := net.Pipe()
	p.conns <- server
	s := &http.Server{Handler: handler}
	served := make(chan struct{})
	go func() { defer close(served); _ = s.Serve(p) }()
	t.Cleanup(func() {
		close(p.conns)
		<-served
		_ = s.Close()
		_ = client.Close()
		time.Sleep(time.Second) // net/http closes a failed connection after 500 ms
	})
	return client
}

// A client has 10 s to send a body, and 30 s to read a response. Slow clients must not delay others, and the
// deadlines of one request must not affect the next one on its connection.
func TestSlowClientsTimeOut(t *testing.T) {
	for _, request := range []string{"POST /v1/renew", "POST /v1/renew?key=k", "GET /v1/watch", "GET /openapi.json"} {
		t.Run("sends no body: "+request, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { testMissingBody(t, request) })
		})
	}
	t.Run("unfinished large bodies", func(t *testing.T) {
		synctest.Test(t, testUnfinishedLargeBodies)
	})
	t.Run("idle connection is reused", func(t *testing.T) {
		synctest.Test(t, testIdleConnectionIsReused)
	})
	t.Run("unread response", func(t *testing.T) {
		synctest.Test(t, testUnreadResponse)
	})
}

// The client announces 20 bytes, and sends only one.
func testMissingBody(t *testing.T, request string) {
	client := dial(t, newHandler(t, &fakeCalls{}))
	began := time.Now()
	_, err := io.WriteString(client, request+" HTTP/1.1\r\nHost: localhost\r\nContent-Length: 20\r\n\r\n{")
	require.NoError(t, err)
	result, err := http.ReadResponse(bufio.NewReader(client), nil)
	require.NoError(t, err)
	defer result.Body.Close()
	text, _ := io.ReadAll(result.Body)
	require.Equal(t, http.StatusBadRequest, result.StatusCode)
	require.Contains(t, string(text), "sent within 10s")
	require.Equal(t, 10*time.Second, time.Since(began))
}

// Many clients stop in the middle of a large body. Complete requests must not wait for them.
func testUnfinishedLargeBodies(t *testing.T) {
	handler := newHandler(t, &fakeCalls{})
	part := "POST /v1/renew HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1000000\r\n\r\n" + strings.Repeat(" ", 300_000)
	for range 64 {
		_, err := io.WriteString(dial(t, handler), part)
		require.NoError(t, err)
	}
	another := dial(t, handler)
	go func() { _, _ = io.WriteString(another, part) }()
	synctest.Wait()
	if w, f := serve(handler, "/v1/renew", `{"key": "k"}`); w.Code != http.StatusOK {
		t.Errorf("a small request: %d, %+v, want 200", w.Code, f)
	}
	began := time.Now()
	w, f := serve(handler, "/v1/renew", strings.Repeat(" ", 300_000)+"{}")
	if took := time.Since(began); w.Code != http.StatusOK || took != 0 {
		t.Errorf("complete large request, after %v: %d, %+v, want 200 immediately", took, w.Code, f)
	}
}

// The second request comes a minute after the first, whose deadlines have passed by then.
func testIdleConnectionIsReused(t *testing.T) {
	client := dial(t, newHandler(t, &fakeCalls{}))
	results := bufio.NewReader(client)
	for range 2 {
		go func() { // the server reads the body before it responds
			_, _ = io.WriteString(client, "POST /v1/renew HTTP/1.1\r\nHost: localhost\r\n"+
				"Expect: 100-continue\r\nContent-Length: 2\r\n\r\n{}")
		}()
		for _, code := range []int{http.StatusContinue, http.StatusOK} {
			result, err := http.ReadResponse(results, nil)
			if err != nil || result.StatusCode != code {
				t.Fatalf("ReadResponse = %+v, %v, want status %d", result, err, code)
			}
			_, _ = io.Copy(io.Discard, result.Body)
		}
		time.Sleep(time.Minute)
	}
}

// The response is too large for the write buffer, so the call stays in flight until the timeout of 30 s.
func testUnreadResponse(t *testing.T) {
	page := &leasepb.ListResponse{}
	for range 100 {
		page.Leases = append(page.Leases, &leasepb.Lease{Key: strings.Repeat("k", 500)})
	}
	calls := &fakeCalls{response: page}
	client := dial(t, newHandler(t, calls))
	_, err := io.WriteString(client, "GET /v1/leases HTTP/1.1\r\nHost: localhost\r\n\r\n")
	require.NoError(t, err)
	unread := func() int {
		synctest.Wait()
		calls.mu.Lock()
		defer calls.mu.Unlock()
		return calls.inFlight
	}
	time.Sleep(29 * time.Second)
	if unread() != 1 {
		t.Error("the response was abandoned before the timeout")
	}
	time.Sleep(2 * time.Second)
	if unread() != 0 {
		t.Error("the response is still pending after the timeout")
	}
}
