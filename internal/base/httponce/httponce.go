// Package httponce sends the requests of a proxy at most once, and reports whether one that failed
// may have been executed.
//
// An [http.Transport] silently repeats some requests when a connection fails, so an application could execute
// them twice. [Transport] prevents that. Its rule is that a request may have been executed as soon as it has
// had a connection.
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

// NewTransport returns a Transport with the settings of base, which may be nil. Timeouts that base leaves at
// zero get defaults.
func NewTransport(base *http.Transport) Transport {
	t := cmp.Or(base, &http.Transport{}).Clone()
	if t.TLSClientConfig != nil && slices.Contains(t.TLSClientConfig.NextProtos, "h2") {
		// Clone can add "h2" to the protocols that TLS offers. But a transport with its own TLS configuration
		// or dialer speaks HTTP/2 only if it is forced to.
		t.ForceAttemptHTTP2 = true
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
	t.DisableCompression = true // compression is between the original client and the application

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
	return nil, nil // no proxy: connect directly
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
	// A body of unknown length may be a stream on which the client sends nothing for a long time. A
	// [streamedBody] interrupts the wait for it if the connection fails.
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

// dialPeer wraps the connections of dial in a [peerConn]. A TLS connection that has negotiated HTTP/2 stays
// unwrapped, because http.Transport uses HTTP/2 only if it gets a *tls.Conn.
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

// peerConn is an outgoing connection that hides failed writes after the server has closed it.
//
// A server that rejects an upload responds, for example with 413, and closes the connection while the body is
// still being written. http.Transport would return the write error instead of that response. With the error
// hidden, it reads the response, or finds the connection closed if there is none.
type peerConn struct {
	net.Conn
	closed atomic.Bool                  // for [streamedBody.endWith], which may run after Close
	stream atomic.Pointer[streamedBody] // the latest streamed request body, which Close interrupts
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

// Body wraps the body of an incoming request, for use in the outgoing one. An http.Transport may go on reading
// a body after RoundTrip has returned, so the caller takes it back with Detach. If nothing was read by then,
// the request can still be sent elsewhere.
type Body struct {
	Source io.Reader

	first    sync.Once                          // run by the first Read or by Detach, whichever comes first
	wasRead  bool                               // a Read came first
	detached atomic.Bool                        // Detach was called
	complete atomic.Bool                        // Source has returned EOF
	tooLarge atomic.Pointer[http.MaxBytesError] // kept here, because the error of RoundTrip may omit it
}

func (b *Body) Read(p []byte) (int, error) {
	b.first.Do(func() { b.wasRead = true })
	switch {
	case b.complete.Load(): // do not touch Source again: the HTTP server may have closed it
		return 0, io.EOF
	case b.detached.Load():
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
	b.detached.Store(true)
	b.first.Do(func() {}) // after this, b.wasRead cannot change
	return b.wasRead
}

// CloseWrite half-closes conn, or returns [http.ErrNotSupported].
func CloseWrite(conn io.Writer) error {
	if half, ok := conn.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return http.ErrNotSupported
}

// KeepRawPath makes the URL of an incoming request go out as it has arrived. If a path has a character that
// should have been escaped, net/url encodes the whole path anew. That turns "/a%2Fb|c" into "/a/b%7Cc", which
// has one more segment.
func KeepRawPath(u *url.URL) {
	// Opaque is sent verbatim. But a leading "//" would be taken for a host, and a space would break the
	// request line.
	if !strings.HasPrefix(u.RawPath, "//") && !strings.Contains(u.RawPath, " ") {
		u.Opaque = u.RawPath
	}
}
