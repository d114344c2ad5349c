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
	"github.com/leasenode/leasenode/internal/test/bubble"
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
	for _, begin := range []string{"POST /v1/renew", "POST /v1/renew?key=k", "GET /v1/watch", "GET /openapi.json"} {
		t.Run("sends no body: "+begin, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				client := dial(t, newHandler(t, &fakeCalls{}))
				began := time.Now()
				if _, err := io.WriteString(client, begin+" HTTP/1.1\r\nHost: localhost\r\nContent-Length: 20\r\n\r\n{"); err != nil {
					t.Fatal(err)
				}
				result, err := http.ReadResponse(bufio.NewReader(client), nil)
				require.NoError(t, err)
				defer result.Body.Close()
				text, _ := io.ReadAll(result.Body)
				if result.StatusCode != http.StatusBadRequest || !strings.Contains(string(text), "sent within 10s") || time.Since(began) != 10*time.Second {
					t.Errorf("response after %v: %d, %s, want 400 after 10s", time.Since(began), result.StatusCode, text)
				}
			})
		})
	}
	t.Run("unfinished large bodies", func(t *testing.T) {
		bubble.Test(t, func(t *testing.T) {
			handler := newHandler(t, &fakeCalls{})
			part := "POST /v1/renew HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1000000\r\n\r\n" + strings.Repeat(" ", 300_000)
			for range 64 {
				if _, err := io.WriteString(dial(t, handler), part); err != nil {
					t.Fatal(err)
				}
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
		})
	})
	t.Run("idle connection is reused", func(t *testing.T) {
		bubble.Test(t, func(t *testing.T) {
			client := dial(t, newHandler(t, &fakeCalls{}))
			results := bufio.NewReader(client)
			for range 2 {
				go func() { // the server reads the body before it responds
					_, _ = io.WriteString(client, "POST /v1/renew HTTP/1.1\r\nHost: localhost\r\nExpect: 100-continue\r\nContent-Length: 2\r\n\r\n{}")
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
		})
	})
	t.Run("unread response", func(t *testing.T) {
		bubble.Test(t, func(t *testing.T) {
			page := &leasepb.ListResponse{}
			for range 100 {
				page.Leases = append(page.Leases, &leasepb.Lease{Key: strings.Repeat("k", 500)})
			}
			calls := &fakeCalls{response: page}
			client := dial(t, newHandler(t, calls))
			if _, err := io.WriteString(client, "GET /v1/leases HTTP/1.1\r\nHost: localhost\r\n\r\n"); err != nil {
				t.Fatal(err)
			}
			unread := func() int { synctest.Wait(); calls.mu.Lock(); defer calls.mu.Unlock(); return calls.inFlight }
			time.Sleep(29 * time.Second)
			if unread() != 1 {
				t.Error("the response was abandoned before the timeout")
			}
			time.Sleep(2 * time.Second)
			if unread() != 0 {
				t.Error("the response is still pending after the timeout")
			}
		})
	})
}
