package proxy_test

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httptrace"
	"net/textproto"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/logtest"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/internal/test/porttest"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
	"github.com/leasenode/leasenode/proxy"
)

// These tests run proxies on real sockets, whose buffers and resets the simulation lacks.

// scenario is a request whose result must not depend on the replica that gets it.
type scenario struct {
	handler http.HandlerFunc
	size    int                 // of the request body; -N sends N bytes without a Content-Length
	prepare func(*http.Request) // changes the request before it is sent
	// converse runs after the response header, and writes the request body.
	converse func(request io.WriteCloser, response io.ReadCloser)
	want     string // part of the result
}

// describe responds with all that a handler can observe.
func describe(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	r.Header.Del("Connection") // changes when the server has passed the test for reuse
	fmt.Fprintln(w, r.Proto, r.Method, r.Host, r.RequestURI, r.URL, r.Header, r.ContentLength, r.TransferEncoding,
		r.Trailer, "read", len(body), err)
}

func flush(w http.ResponseWriter) { _ = http.NewResponseController(w).Flush() }

// duplex sends the header of its response before it reads the request's body.
func duplex(w http.ResponseWriter, r *http.Request) {
	_ = http.NewResponseController(w).EnableFullDuplex()
	flush(w)
	n, err := io.Copy(io.Discard, r.Body)
	fmt.Fprintln(w, "read", n, err)
}

// limited responds with 413 after 1 MiB, while the client is still uploading.
func limited(w http.ResponseWriter, r *http.Request) {
	if _, err := io.Copy(io.Discard, http.MaxBytesReader(w, r.Body, 1<<20)); err != nil {
		http.Error(w, "Request Entity Too Large", http.StatusRequestEntityTooLarge)
	}
}

func scenarios() map[string]scenario {
	type (
		writer  = http.ResponseWriter
		request = *http.Request
	)
	expect := func(r request) { r.Header.Set("Expect", "100-continue") }
	step := make(chan struct{}) // by which a client lets its handler continue
	return map[string]scenario{
		"no body":      {handler: describe, want: "read 0 <nil>"},
		"small body":   {handler: describe, size: 10, want: "read 10 <nil>"},
		"large body":   {handler: describe, size: 2e6, want: "read 2000000 <nil>"},
		"chunked body": {handler: describe, size: -2e6, want: "read 2000000 <nil>"},
		"HEAD": {
			handler: http.NotFound,
			prepare: func(r request) { r.Method = "HEAD" },
			want:    "Content-Length:[19]", // of "404 page not found\n"
		},
		// The path and the query would change if they were cleaned, or parsed and encoded again.
		"raw target": {
			handler: describe,
			prepare: func(r request) {
				r.URL.Opaque = "/t/k/%2f|//%61"
				r.URL.RawQuery = "a;b=%zz"
			},
			want: "%2f|//%61?a;b=%zz",
		},
		"request headers": {
			handler: describe,
			want:    "Forwarded:[b c]",
			prepare: func(r request) {
				r.Header = http.Header{
					"User-Agent":          {""},
					"Te":                  {"trailers"},
					"Proxy-Authorization": {"a"},
					"Forwarded":           {"b", "c"},
					"X-Forwarded-Proto":   {"d"},
				}
			},
		},
		"response headers": {
			want: "map[Content-Length:[6] Set-Cookie:[a b]]",
			handler: func(w writer, _ request) {
				maps.Copy(w.Header(), http.Header{"Content-Type": nil, "Set-Cookie": {"a", "b"}})
				fmt.Fprint(w, "<html>")
			},
		},
		"response trailers": {want: "Late:[2] Sum:[1]", handler: func(w writer, _ request) {
			w.Header().Set("Trailer", "Sum")
			flush(w)
			maps.Copy(w.Header(), http.Header{"Sum": {"1"}, http.TrailerPrefix + "Late": {"2"}})
		}},
		"many header values": { // net/http's default limit is 500
			handler: describe,
			prepare: func(r request) { r.Header["A"] = slices.Repeat([]string{"b"}, 1000) },
			want:    "200 OK",
		},
		"expect":         {handler: describe, size: 1e5, prepare: expect, want: "100 map[]"},
		"early response": {handler: limited, size: 4e6, want: "413"},
		"full duplex": {
			handler: duplex,
			want:    "read 2000000 <nil>",
			converse: func(w io.WriteCloser, _ io.ReadCloser) {
				must(w.Write(make([]byte, 2e6)))
			},
		},
		// The handler writes "a" only when the client has the header, and "b" only when the client has read "a". So a
		// flush that is not relayed blocks both. Only "b" is left for the result.
		"flushes": {
			want: `"b"`,
			handler: func(w writer, r request) {
				_ = http.NewResponseController(w).EnableFullDuplex()
				for _, part := range []string{"a", "b"} {
					flush(w)
					<-step
					fmt.Fprint(w, part)
				}
				must(io.ReadAll(r.Body))
			},
			converse: func(_ io.WriteCloser, r io.ReadCloser) {
				step <- struct{}{}
				must(r.Read(make([]byte, 1)))
				step <- struct{}{}
			},
		},
		// The client disconnects. Its send on step blocks until the handler has seen the cancellation.
		"cancellation": {
			handler: func(w writer, r request) {
				duplex(w, r)
				<-r.Context().Done()
				<-step
			},
			converse: func(w io.WriteCloser, r io.ReadCloser) {
				_ = w.Close()
				_ = r.Close()
				step <- struct{}{}
			},
		},
		"aborted": {
			handler: func(w writer, _ request) {
				fmt.Fprint(w, "a")
				flush(w)
				panic(http.ErrAbortHandler)
			},
			want: `"a" failed=true`,
		},
		"truncated": {
			handler: func(w writer, _ request) {
				w.Header().Set("Content-Length", "10000")
				fmt.Fprint(w, "a")
			},
			want: `"a" failed=true`,
		},
		"HTTP/1 upgrade": {
			want: "hello",
			prepare: func(r request) {
				r.Header = http.Header{"Connection": {"keep-alive, Upgrade"}, "Upgrade": {"websocket"}}
			},
			handler: func(w writer, r request) {
				conn, _, _ := http.NewResponseController(w).Hijack()
				defer conn.Close()
				fmt.Fprint(conn, "HTTP/1.1 101 OK\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\nhello",
					r.Header["Connection"])
			},
		},
	}
}

// result sends the scenario's request for k to via, and returns all that a client can observe: 1xx responses, status,
// header, body, whether the body has failed, and trailers.
func (s scenario) result(client *http.Client, via string) string {
	var result strings.Builder
	request := must(http.NewRequest("POST", "http://"+via+"/t/k/", bytes.NewReader(make([]byte, max(s.size, -s.size)))))
	request.Host = "example.com"
	request.ContentLength = int64(max(s.size, -1)) // -1 means unknown
	reader, writer := io.Pipe()
	if s.converse != nil {
		request.Body = reader
		request.GetBody = nil
		request.ContentLength = -1
	}

	if s.prepare != nil {
		s.prepare(request)
	}
	trace := &httptrace.ClientTrace{Got1xxResponse: func(status int, header textproto.MIMEHeader) error {
		fmt.Fprintln(&result, status, header)
		return nil
	}}
	response := must(client.Do(request.WithContext(httptrace.WithClientTrace(request.Context(), trace))))
	defer response.Body.Close()

	if s.converse != nil {
		s.converse(writer, response.Body)
	}
	_ = writer.Close()
	body, err := io.ReadAll(response.Body)
	response.Header.Del("Date")
	return fmt.Sprintf("%s%s %v %q failed=%t %v",
		&result, response.Status, response.Header, body, err != nil, response.Trailer)
}

// patientConn makes a client read an early response even if its upload fails, as curl does.
type patientConn struct{ net.Conn }

func (c patientConn) Write(p []byte) (int, error) {
	_, _ = c.Conn.Write(p)
	return len(p), nil
}

func must[V any](value V, err error) V {
	if err != nil {
		panic(err)
	}
	return value
}

// listenPair returns the addresses of two proxies. The one that gets the first request owns its key.
func listenPair(t *testing.T, handler http.HandlerFunc, options ...func(*proxy.Config)) []string {
	app := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodOptions {
			handler(w, r)
		}
	}))
	app.Config.MaxHeaderValueCount = 2000
	app.Start()
	t.Cleanup(app.Close)
	var proxies sync.WaitGroup
	t.Cleanup(proxies.Wait)
	cluster := leasetest.NewMemory(lease.NewSystemClock())
	addresses := porttest.Addrs(t, 2)
	for _, address := range addresses {
		var log logtest.Buffer
		c := proxy.DefaultConfig()
		c.Service, c.Keys = "tenants", []string{"/t/{key}/"}
		c.Listen, c.Upstream = address, app.Listener.Addr().String()
		c.TTL, c.ShutdownDelay, c.GracePeriod = time.Hour, 0, 0
		c.HangTimeout, c.ClientTimeout = time.Hour, time.Hour
		c.Log = slog.New(slog.NewTextHandler(&log, nil))
		for _, apply := range options {
			apply(&c)
		}
		proxies.Go(func() { assert.NoError(t, proxy.Run(t.Context(), cluster, c)) })
		polltest.Eventually(t, polltest.Limit(), "the proxy serves", func() bool { return strings.Contains(log.String(), "serving") })
	}
	return addresses
}

// Each request goes to the owner, and then through its peer. Both clients must observe the same.
func TestForwardingIsInvisible(t *testing.T) {
	t.Parallel()
	var handler atomic.Pointer[http.HandlerFunc]
	proxies := listenPair(t, func(w http.ResponseWriter, r *http.Request) { (*handler.Load())(w, r) })
	for _, protocol := range []string{"HTTP1", "HTTP2"} {
		transport := &http.Transport{
			Protocols:             new(http.Protocols),
			ExpectContinueTimeout: time.Hour,
			DialContext: func(ctx context.Context, network, address string) (net.Conn, error) {
				conn, err := new(net.Dialer).DialContext(ctx, network, address)
				return patientConn{conn}, err
			},
		}
		defer transport.CloseIdleConnections()
		transport.Protocols.SetHTTP1(protocol == "HTTP1")
		transport.Protocols.SetUnencryptedHTTP2(protocol == "HTTP2")
		client := &http.Client{Transport: transport}
		for name, s := range scenarios() {
			if protocol == "HTTP2" && strings.HasPrefix(name, "HTTP/1") {
				continue
			}
			t.Run(protocol+"/"+name, func(t *testing.T) {
				handler.Store(&s.handler)
				direct := s.result(client, proxies[0])
				require.Contains(t, direct, s.want)
				require.Equal(t, direct, s.result(client, proxies[1]))
			})
		}
	}
}

// HTTP/1.0 has no chunks, so closing the connection normally would make the body look complete.
func TestCutResponseFailsForAnHTTP10Client(t *testing.T) {
	t.Parallel()
	for _, address := range listenPair(t, scenarios()["aborted"].handler) {
		conn := must(net.Dial("tcp", address))
		defer conn.Close()
		fmt.Fprint(conn, "GET /t/k/ HTTP/1.0\r\n\r\n")
		_, err := io.ReadAll(conn)
		require.ErrorIs(t, err, syscall.ECONNRESET)
	}
}
