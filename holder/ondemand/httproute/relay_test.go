package httproute_test

import (
	"bytes"
	"compress/gzip"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/textproto"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/holder/ondemand/httproute"
)

// This file has one test, TestForwardingIsInvisible. It sends each scenario's request twice: directly to the owner
// of the key k, and through another replica. Everything that the client can observe must be equal.

// scenario is a request whose result must not depend on the replica that gets it.
type scenario struct {
	handler http.HandlerFunc
	outer   func(http.Handler) http.Handler // middleware around the router, on both replicas
	size    int                             // of the request body; -N sends N bytes without a Content-Length
	prepare func(*http.Request)             // changes the request before it is sent
	// converse runs after the response header, and writes the request body.
	converse func(request io.WriteCloser, response io.ReadCloser)
	want     string // part of the result
}

// describe responds with all that a handler can observe, except for X-Forwarded-For, which forwarding extends.
func describe(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	r.Header.Del("X-Forwarded-For")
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

type gzipWriter struct {
	http.ResponseWriter
	to *gzip.Writer
}

func (w gzipWriter) Write(p []byte) (int, error) { return w.to.Write(p) }

func compress(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Accept-Encoding") == "gzip" {
			w.Header().Set("Content-Encoding", "gzip")
			to := gzip.NewWriter(w)
			defer to.Close()
			w = gzipWriter{w, to}
		}
		next.ServeHTTP(w, r)
	})
}

func cors(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Add("Access-Control-Allow-Origin", "*")
		w.Header().Add("Vary", "Origin")
		next.ServeHTTP(w, r)
	})
}

// callTenant returns a handler for two tenants. For k, it readdresses the request to the tenant "far", which the other
// replica owns, and has call send it through the local server. For "far", it reports the size of the body.
func callTenant(call func(http.ResponseWriter, *http.Request, *http.Server)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "far" {
			fmt.Fprintf(w, "far read %d", len(must(io.ReadAll(r.Body))))
			return
		}
		r = r.Clone(r.Context())
		r.URL.Path = "/api/far"
		call(w, r, r.Context().Value(http.ServerContextKey).(*http.Server))
	}
}

func scenarios(client *http.Client) map[string]scenario {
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
				r.URL.Opaque = "/api/k/%2f|//../%61"
				r.URL.RawQuery = "a;b=%zz"
			},
			want: "%2f|//../%61?a;b=%zz",
		},
		"request headers": {
			handler: describe,
			want:    "Proxy-Authorization",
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
			outer: cors,
			want:  "Origin:[*]",
			handler: func(w writer, _ request) {
				// nil suppresses a header: the Content-Type that net/http would detect, and the Vary of cors.
				maps.Copy(w.Header(), http.Header{"Content-Type": nil, "Vary": nil, "Proxy-Authenticate": {"a"}})
				fmt.Fprint(w, "<html>")
			},
		},
		"request trailers": {
			handler: describe,
			size:    -10,
			prepare: func(r request) { r.Trailer = http.Header{"Sum": {"1"}} },
			want:    "Sum:[1]",
		},
		"response trailers": {want: "Late:[2] Sum:[1]", handler: func(w writer, _ request) {
			w.Header().Set("Trailer", "Sum")
			flush(w)
			maps.Copy(w.Header(), http.Header{"Sum": {"1"}, http.TrailerPrefix + "Late": {"2"}})
		}},
		"early hints": {
			outer:   cors,
			handler: func(w writer, _ request) { w.WriteHeader(http.StatusEarlyHints) },
			want:    "103",
		},
		"expect":         {handler: describe, size: 1e5, prepare: expect, want: "100 map[]"},
		"early response": {handler: limited, size: 4e6, want: "413"},
		"outer limit": {
			handler: limited,
			size:    -4e6,
			outer:   func(h http.Handler) http.Handler { return http.MaxBytesHandler(h, 1e5) },
			want:    "413",
		},
		"outer timeout": {
			handler: http.NotFound,
			size:    1e5,
			outer:   func(h http.Handler) http.Handler { return http.TimeoutHandler(h, time.Hour, "") },
			want:    "404",
		},
		"outer gzip": {
			handler: func(w writer, _ request) {
				w.Header().Set("Content-Type", "a/b")
				fmt.Fprint(w, "text")
			},
			outer: compress,
			want:  `"text"`,
		},
		"inner middleware": {handler: cors(compress(http.HandlerFunc(describe))).ServeHTTP, want: "read 0"},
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
				w.Header().Set("Content-Length", "2")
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
				w.Header().Set("Content-Length", "2")
				fmt.Fprint(w, "a")
			},
			want: `"a" failed=true`,
		},
		"call in process": {
			size:    1e5,
			want:    "far read 100000",
			handler: callTenant(func(w writer, r request, s *http.Server) { s.Handler.ServeHTTP(w, r) }),
		},
		"call over HTTP": {
			size: 1e5,
			want: "far read 100000",
			handler: callTenant(func(w writer, r request, s *http.Server) {
				r.URL = must(url.Parse(s.Addr + r.URL.Path))
				r.RequestURI = ""
				response := must(client.Do(r))
				defer response.Body.Close()
				must(w.Write(must(io.ReadAll(response.Body))))
			}),
		},
		"HTTP/1 expect rejected": {handler: http.NotFound, size: 10, prepare: expect, want: "404"},
		"HTTP/1 upgrade": {
			want: "hello",
			prepare: func(r request) {
				r.Header = http.Header{"Connection": {"keep-alive, Upgrade"}, "Upgrade": {"x"}}
			},
			handler: func(w writer, r request) {
				conn, _, _ := http.NewResponseController(w).Hijack()
				defer conn.Close()
				fmt.Fprint(conn, "HTTP/1.1 101 OK\r\nConnection: Upgrade\r\nUpgrade: x\r\n\r\nhello",
					r.Header["Connection"])
			},
		},
	}
}

// result sends the scenario's request for k to via, and returns all that a client can observe: 1xx responses, status,
// header, body, whether the body has failed, and trailers.
func (s scenario) result(client *http.Client, via *replica) string {
	var result strings.Builder
	request := via.request("POST", "k", bytes.NewReader(make([]byte, max(s.size, -s.size))))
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

// start returns a replica that owns key.
func (s scenario) start(t *testing.T, store ondemand.Store, scheme, key string) *replica {
	r := newReplica(t, store, scheme)
	// The router needs the transport of the started server, so the handler can only be set afterward.
	var handler atomic.Pointer[http.Handler]
	r.server.Config.Addr = r.Address()
	r.server.Config.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		(*handler.Load()).ServeHTTP(w, r)
	})
	r.server.EnableHTTP2 = scheme == "https"
	if scheme == "https" {
		r.server.StartTLS()
	} else {
		r.server.Start()
	}

	router := must(httproute.New(r.Replica, httproute.Config{Transport: r.server.Client().Transport.(*http.Transport)}))
	routed := http.StripPrefix("/api/", router.Handler(func(r *http.Request) string {
		return strings.Split(r.URL.Path, "/")[0]
	}, s.handler))
	if s.outer != nil {
		routed = s.outer(routed)
	}
	handler.Store(&routed)
	must(r.Resolve(t.Context(), key)).Done()
	return r
}

// patientConn makes a client read an early response even if its upload fails, as curl does.
type patientConn struct{ net.Conn }

func (c patientConn) Write(p []byte) (int, error) {
	_, _ = c.Conn.Write(p)
	return len(p), nil
}

func TestForwardingIsInvisible(t *testing.T) {
	for protocol, scheme := range map[string]string{"HTTP1": "http", "TLS": "https", "HTTP2": "https"} {
		transport := &http.Transport{
			ForceAttemptHTTP2:     protocol == "HTTP2",
			ExpectContinueTimeout: time.Hour,
			TLSClientConfig:       &tls.Config{InsecureSkipVerify: true},
			DialContext: func(ctx context.Context, network, address string) (net.Conn, error) {
				conn, err := new(net.Dialer).DialContext(ctx, network, address)
				return patientConn{conn}, err
			},
		}
		client := &http.Client{Transport: transport}
		t.Run(protocol, func(t *testing.T) {
			t.Parallel()
			for name, s := range scenarios(client) {
				if protocol == "HTTP2" && strings.HasPrefix(name, "HTTP/1") {
					continue
				}
				t.Run(name, func(t *testing.T) {
					store := newStore()
					owner := s.start(t, store, scheme, "k")
					other := s.start(t, store, scheme, "far")
					direct := s.result(client, owner)
					require.Contains(t, direct, s.want)
					require.Equal(t, direct, s.result(client, other))
				})
			}
		})
	}
}
