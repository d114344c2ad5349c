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
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"strings"
	"sync/atomic"
	"time"
)

// ErrMaybeExecuted marks a failure after which a request is not safe to retry.
var ErrMaybeExecuted = errors.New("the request may have been executed")

// Transport sends each request at most once. It is safe for concurrent use.
type Transport struct {
	// OnUnsafeReuse, if not nil, turns on a check of the HTTP/1 connections that are kept for reuse. It is called if the
	// next read from one finds its end, or surplus data that no request has asked for. It must not block.
	OnUnsafeReuse func(surplus bool)

	base *http.Transport
}

// errStaleConn means that a reused connection was already closed when the request got it.
var errStaleConn = errors.New("the connection was closed before the request was sent")

// delivery is the state of one attempt, which the hooks of http.Transport share.
type delivery struct {
	Transport
	ctx       context.Context
	connected atomic.Bool   // the request has had a connection
	stream    *streamedBody // nil unless the body is a [Body]
	hasLength bool          // the request has a Content-Length
	conn      *peerConn     // nil in HTTP/2
	stale     bool          // see errStaleConn
}

// deliveryKey is the context key of a request's *delivery.
type deliveryKey struct{}

// gotConn is called before the request is written to a connection.
func (d *delivery) gotConn(info httptrace.GotConnInfo) {
	d.connected.Store(true)
	if !d.base.Protocols.HTTP1() {
		return
	}
	conn := info.Conn
	if secure, ok := conn.(*tls.Conn); ok {
		conn = secure.NetConn()
	}
	d.conn = conn.(*peerConn)
	d.conn.turn.Lock()
	if info.Reused {
		usable := d.conn.awaitIdle()
		d.stale = !usable
	}
	d.conn.attach(d.stream)
	if d.stream != nil && d.hasLength {
		d.stream.resetUnlessComplete(d.conn.Conn)
	}
}

func (d *delivery) putIdleConn(err error) {
	if err == nil && d.OnUnsafeReuse != nil {
		d.conn.keep(d.OnUnsafeReuse)
	}
}

// NewTransport returns a Transport that takes over base, which may be nil. Timeouts that base leaves at zero get
// defaults. It speaks HTTP/1, unless base.Protocols has only unencrypted HTTP/2.
func NewTransport(base *http.Transport) Transport {
	t := cmp.Or(base, &http.Transport{})
	if t.Protocols == nil {
		t.Protocols = new(http.Protocols)
		t.Protocols.SetHTTP1(true)
	}
	if t.DialContext == nil {
		t.DialContext = (&net.Dialer{Timeout: 2 * time.Second}).DialContext
	}

	t.DialContext = dialPeer(whileRequested(t.DialContext))
	if t.DialTLSContext != nil {
		t.DialTLSContext = dialPeer(t.DialTLSContext) // a handshake is worth finishing for the next request
	}

	// This configures no proxy. It is only a hook that runs before each attempt.
	t.Proxy = preventReplay
	t.TLSHandshakeTimeout = cmp.Or(t.TLSHandshakeTimeout, 5*time.Second)
	t.ExpectContinueTimeout = cmp.Or(t.ExpectContinueTimeout, 10*time.Second)
	t.IdleConnTimeout = cmp.Or(t.IdleConnTimeout, 2*time.Second)
	t.MaxIdleConnsPerHost = cmp.Or(t.MaxIdleConnsPerHost, 128)
	t.DisableCompression = true // compression is between the original client and the application
	return Transport{base: t}
}

// preventReplay fails every attempt to send r after one that has had a connection. When a reused
// connection fails, http.Transport would otherwise replay the requests that it considers
// idempotent. It is installed as the Proxy function, because that runs before each attempt.
func preventReplay(r *http.Request) (*url.URL, error) {
	d := r.Context().Value(deliveryKey{}).(*delivery)
	if d.connected.Load() {
		return nil, errors.New("the connection failed before the response")
	}
	return nil, nil // no proxy: connect directly
}

// Send returns the response to r. Unless the error is ErrMaybeExecuted, nothing was sent. A body that may block must be
// a [Body]. Any other should have r.GetBody, so that Send can skip connections that are already closed.
func (t Transport) Send(ctx context.Context, r *http.Request) (*http.Response, error) {
	response, err := t.attempt(ctx, r)
	for errors.Is(err, errStaleConn) && (r.Body == nil || r.GetBody != nil) {
		again := *r
		if r.Body != nil {
			again.Body, err = r.GetBody()
			if err != nil {
				return nil, err
			}
		}
		response, err = t.attempt(ctx, &again)
	}
	return response, err
}

func (t Transport) attempt(ctx context.Context, r *http.Request) (*http.Response, error) {
	d := &delivery{Transport: t, ctx: ctx, hasLength: r.ContentLength > 0}
	ctx = context.WithValue(ctx, deliveryKey{}, d)
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{GotConn: d.gotConn, PutIdleConn: d.putIdleConn})
	r = r.WithContext(ctx)
	r.GetBody = nil // the retries of HTTP/2 bypass preventReplay
	if body, ok := r.Body.(*Body); ok {
		d.stream = newStreamedBody(ctx, body)
		r.Body = d.stream
	}

	response, err := t.base.RoundTrip(r)
	if d.conn != nil {
		defer d.conn.turn.Unlock()
	}
	switch {
	case d.stale:
		if err == nil { // left over from the previous request
			_ = response.Body.Close()
		}
		return nil, errStaleConn
	case err != nil && d.connected.Load():
		return nil, fmt.Errorf("%w: %w", ErrMaybeExecuted, err)
	case err == nil && !hasValidStatus(response):
		_ = response.Body.Close()
		return nil, fmt.Errorf("%w: unexpected status %d", ErrMaybeExecuted, response.StatusCode)
	case err == nil && d.conn != nil && mayHaveStrayBody(response):
		_ = d.conn.Close()
	}
	return response, err
}

func hasValidStatus(response *http.Response) bool {
	if response.StatusCode == http.StatusSwitchingProtocols {
		return response.Request.Header.Get("Upgrade") != ""
	}
	return response.StatusCode >= http.StatusOK
}

// mayHaveStrayBody reports whether a careless server could send a body where HTTP forbids one. If that
// arrived late, it would be mistaken for the next response.
func mayHaveStrayBody(response *http.Response) bool {
	if response.Request.Method == http.MethodHead {
		return true
	}
	length := response.Header.Get("Content-Length")
	declaresLength := length != "" && length != "0"
	declaresBody := declaresLength || response.TransferEncoding != nil
	return response.Body == http.NoBody && declaresBody
}

// CloseIdleConnections closes the connections that carry no request.
func (t Transport) CloseIdleConnections() { t.base.CloseIdleConnections() }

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
