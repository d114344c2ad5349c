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
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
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

// delivery is the state of one call of [Transport.Send], which the hooks of http.Transport share.
type delivery struct {
	connected atomic.Bool   // the request has had a connection
	stream    *streamedBody // nil unless the body has an unknown length
}

// deliveryKey is the context key of a request's *delivery.
type deliveryKey struct{}

// gotConn is called when the request has a connection. From then on, it may have been executed, and a failure of that
// connection must end the wait for a streamed body.
func (d *delivery) gotConn(info httptrace.GotConnInfo) {
	d.connected.Store(true)
	if d.stream != nil {
		d.stream.endWith(info.Conn)
	}
}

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

	// This configures no proxy. It is only a hook that runs before each attempt.
	t.Proxy = preventReplay
	t.TLSHandshakeTimeout = cmp.Or(t.TLSHandshakeTimeout, 5*time.Second)
	t.ExpectContinueTimeout = cmp.Or(t.ExpectContinueTimeout, 10*time.Second)
	t.IdleConnTimeout = cmp.Or(t.IdleConnTimeout, 2*time.Second)
	t.MaxIdleConnsPerHost = cmp.Or(t.MaxIdleConnsPerHost, 128)
	t.DisableCompression = true // compression is between the original client and the application
	return Transport{http1: http1Only(t), negotiating: t}
}

// http1Only returns a copy of t that neither offers nor speaks HTTP/2.
func http1Only(t *http.Transport) *http.Transport {
	http1 := t.Clone()
	http1.Protocols = new(http.Protocols)
	http1.TLSNextProto = nil
	http1.Protocols.SetHTTP1(true)
	if http1.TLSClientConfig != nil {
		http1.TLSClientConfig.NextProtos = nil
	}
	return http1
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

// Send returns the response to r. Unless the error is ErrMaybeExecuted, nothing was sent.
func (t Transport) Send(ctx context.Context, r *http.Request) (*http.Response, error) {
	d := &delivery{}
	ctx = context.WithValue(ctx, deliveryKey{}, d)
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{GotConn: d.gotConn})

	r = r.WithContext(ctx)
	// A body of unknown length may be a stream on which the client sends nothing for a long time. A
	// [streamedBody] interrupts the wait for it if the connection fails.
	if r.ContentLength < 0 && r.Body != nil {
		d.stream = newStreamedBody(ctx, r.Body)
		r.Body = d.stream
	}

	via := t.negotiating
	if r.ProtoMajor == 1 {
		via = t.http1
	}

	response, err := via.RoundTrip(r)
	if err != nil && d.connected.Load() {
		return nil, fmt.Errorf("%w: %w", ErrMaybeExecuted, err)
	}
	return response, err
}

// CloseIdleConnections closes the connections that carry no request.
func (t Transport) CloseIdleConnections() {
	t.http1.CloseIdleConnections()
	t.negotiating.CloseIdleConnections()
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
