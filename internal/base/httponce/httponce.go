// Package httponce sends the requests of a proxy at most once, and reports whether one that failed
// may have been executed.
package httponce

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// ErrMaybeExecuted marks a failure after which a request is not safe to retry.
var ErrMaybeExecuted = errors.New("the request may have been executed")

// Transport sends each request at most once. It is safe for concurrent use.
type Transport struct {
	// http1 is for requests that arrived over HTTP/1, whose handlers may hijack the connection.
	http1 *http.Transport
	// negotiating is for all other requests, and may use HTTP/2.
	negotiating *http.Transport
}

// connectedKey is the context key of an atomic.Bool that is set once a request has had a connection.
type connectedKey struct{}

// NewTransport clones base, which may be nil, and gives its zero timeouts defaults.
func NewTransport(base *http.Transport) Transport {
	t := cmp.Or(base, &http.Transport{}).Clone()
	if t.TLSClientConfig != nil && slices.Contains(t.TLSClientConfig.NextProtos, "h2") {
		t.ForceAttemptHTTP2 = true // a clone of the zero Transport offers HTTP/2, but would not speak it
	}
	if t.DialContext == nil {
		t.DialContext = (&net.Dialer{Timeout: 2 * time.Second}).DialContext
	}

	t.DialContext = dialPeer(t.DialContext)
	if t.DialTLSContext != nil {
		t.DialTLSContext = dialPeer(t.DialTLSContext)
	}

	t.Proxy = preventReplay
	t.TLSHandshakeTimeout = cmp.Or(t.TLSHandshakeTimeout, 5*time.Second)
	t.ExpectContinueTimeout = cmp.Or(t.ExpectContinueTimeout, 10*time.Second)
	t.IdleConnTimeout = cmp.Or(t.IdleConnTimeout, 2*time.Second)
	t.MaxIdleConnsPerHost = cmp.Or(t.MaxIdleConnsPerHost, 128)
	t.DisableCompression = true // the client negotiates that

	http1 := t.Clone()
	http1.Protocols = new(http.Protocols)
	http1.TLSNextProto = nil
	http1.Protocols.SetHTTP1(true)
	if http1.TLSClientConfig != nil {
		http1.TLSClientConfig.NextProtos = nil
	}
	return Transport{http1: http1, negotiating: t}
}

// preventReplay fails every attempt to send r after one that has had a connection. When a reused
// connection fails, http.Transport would otherwise replay the requests that it considers
// idempotent. It is installed as the Proxy function, because that runs before each attempt.
func preventReplay(r *http.Request) (*url.URL, error) {
	connected := r.Context().Value(connectedKey{}).(*atomic.Bool)
	if connected.Load() {
		return nil, errors.New("the connection failed before the response")
	}
	return nil, nil
}

// Send returns the response to r. Unless the error is ErrMaybeExecuted, nothing was sent.
func (t Transport) Send(ctx context.Context, r *http.Request) (*http.Response, error) {
	var connected atomic.Bool
	ctx = context.WithValue(ctx, connectedKey{}, &connected)
	var stream *streamedBody
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{GotConn: func(info httptrace.GotConnInfo) {
		connected.Store(true)
		if stream != nil {
			stream.endWith(info.Conn)
		}
	}})

	r = r.WithContext(ctx)
	if r.ContentLength < 0 && r.Body != nil {
		stream = newStreamedBody(ctx, r.Body)
		r.Body = stream
	}

	via := t.negotiating
	if r.ProtoMajor == 1 {
		via = t.http1
	}

	response, err := via.RoundTrip(r)
	if err != nil && connected.Load() {
		return nil, fmt.Errorf("%w: %w", ErrMaybeExecuted, err)
	}
	return response, err
}

// CloseIdleConnections closes the connections that carry no request.
func (t Transport) CloseIdleConnections() {
	t.http1.CloseIdleConnections()
	t.negotiating.CloseIdleConnections()
}

type dialFunc = func(ctx context.Context, network, address string) (net.Conn, error)

// dialPeer wraps the connections of dial in a [peerConn], except those for HTTP/2, which the Transport
// recognizes by their type.
func dialPeer(dial dialFunc) dialFunc {
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := dial(ctx, network, address)
		if err != nil {
			return nil, err
		}

		if secure, ok := conn.(*tls.Conn); ok {
			if err := secure.HandshakeContext(ctx); err != nil {
				_ = conn.Close()
				return nil, err
			}
			if secure.ConnectionState().NegotiatedProtocol == "h2" {
				return conn, nil
			}
		}
		return &peerConn{Conn: conn}, nil
	}
}

// peerConn is an outgoing connection that hides failed writes after the peer has closed it. The
// next read reports the closure instead. A server that rejects an upload responds and then closes
// the connection, and http.Transport would return the write error instead of that response.
type peerConn struct {
	net.Conn
	closed atomic.Bool
	stream atomic.Pointer[streamedBody] // of the latest request that has one
}

func (c *peerConn) Close() error {
	c.closed.Store(true)
	if stream := c.stream.Load(); stream != nil {
		_ = stream.Close()
	}
	return c.Conn.Close()
}

func (c *peerConn) Write(p []byte) (int, error) {
	n, err := c.Conn.Write(p)
	if errors.Is(err, syscall.EPIPE) || errors.Is(err, syscall.ECONNRESET) {
		return len(p), nil
	}
	return n, err
}

func (c *peerConn) CloseWrite() error { return CloseWrite(c.Conn) }

// Body lends a request body to the transport, which may read even after RoundTrip returns.
type Body struct {
	Source io.Reader

	first    sync.Once                          // run by the first Read or by Detach, whichever comes first
	read     bool                               // a Read came first
	ended    atomic.Bool                        // Detach was called
	complete atomic.Bool                        // Source has returned EOF
	tooLarge atomic.Pointer[http.MaxBytesError] // the transport does not always wrap it
}

func (b *Body) Read(p []byte) (int, error) {
	b.first.Do(func() { b.read = true })
	switch {
	case b.complete.Load(): // the server may have closed the source
		return 0, io.EOF
	case b.ended.Load():
		return 0, http.ErrBodyReadAfterClose
	}
	n, err := b.Source.Read(p)
	b.complete.Store(errors.Is(err, io.EOF))
	if limit, ok := errors.AsType[*http.MaxBytesError](err); ok {
		b.tooLarge.Store(limit)
	}
	return n, err
}

// Complete reports whether the source has been read to its end.
func (b *Body) Complete() bool { return b.complete.Load() }

// TooLarge returns the error of an [http.MaxBytesReader] in the source, or nil.
func (b *Body) TooLarge() *http.MaxBytesError { return b.tooLarge.Load() }

// Detach makes further reads fail, and reports whether there has been one.
func (b *Body) Detach() bool {
	b.ended.Store(true)
	b.first.Do(func() {}) // after this, b.read cannot change
	return b.read
}

// CloseWrite half-closes conn, or returns [http.ErrNotSupported].
func CloseWrite(conn io.Writer) error {
	if half, ok := conn.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return http.ErrNotSupported
}

// KeepRawPath makes the URL of an incoming request go out as it has arrived. If any character needs
// encoding, net/url would otherwise decode the others, including %2F.
func KeepRawPath(u *url.URL) {
	if !strings.HasPrefix(u.RawPath, "//") && !strings.Contains(u.RawPath, " ") {
		u.Opaque = u.RawPath
	}
}
