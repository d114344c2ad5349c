package httproute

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
	"sync/atomic"
	"syscall"
	"time"
)

// transport sends requests to other replicas, each at most once.
type transport struct {
	// http1 is for requests that arrived over HTTP/1, whose handlers may hijack the connection.
	http1, negotiating *http.Transport
}

// connectedKey is the context key of an atomic.Bool that is set once a request has had a connection.
type connectedKey struct{}

func newTransport(base *http.Transport) transport {
	t := cmp.Or(base, &http.Transport{}).Clone()
	if t.TLSClientConfig != nil && slices.Contains(t.TLSClientConfig.NextProtos, "h2") {
		t.ForceAttemptHTTP2 = true // a clone of the zero Transport offers HTTP/2, but would not speak it
	}
	dial := t.DialContext
	if dial == nil {
		dial = (&net.Dialer{Timeout: 2 * time.Second}).DialContext
	}
	t.DialContext = func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := dial(ctx, network, address)
		if err != nil {
			return nil, err
		}
		return peerConn{conn}, nil
	}
	t.Proxy = preventReplay
	t.TLSHandshakeTimeout = cmp.Or(t.TLSHandshakeTimeout, 5*time.Second)
	t.ExpectContinueTimeout = cmp.Or(t.ExpectContinueTimeout, 10*time.Second)
	t.IdleConnTimeout = cmp.Or(t.IdleConnTimeout, 2*time.Second)
	t.MaxIdleConnsPerHost = cmp.Or(t.MaxIdleConnsPerHost, 128)
	t.DisableCompression = true // the client negotiates that

	http1 := t.Clone()
	http1.Protocols, http1.TLSNextProto = new(http.Protocols), nil
	if http1.Protocols.SetHTTP1(true); http1.TLSClientConfig != nil {
		http1.TLSClientConfig.NextProtos = nil
	}
	return transport{http1: http1, negotiating: t}
}

// preventReplay runs before each of a Transport's attempts. When a reused connection fails, the
// Transport would replay the requests that it considers idempotent.
func preventReplay(r *http.Request) (*url.URL, error) {
	if r.Context().Value(connectedKey{}).(*atomic.Bool).Load() {
		return nil, errors.New("the connection failed before the response")
	}
	return nil, nil
}

// send returns the response to r. Unless the error is errMaybeExecuted, nothing was sent.
func (t transport) send(ctx context.Context, r *http.Request) (*http.Response, error) {
	var connected atomic.Bool
	ctx = context.WithValue(ctx, connectedKey{}, &connected)
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { connected.Store(true) }})
	via := t.negotiating
	if r.ProtoMajor == 1 {
		via = t.http1
	}
	response, err := via.RoundTrip(r.WithContext(ctx))
	if err != nil && connected.Load() {
		return nil, fmt.Errorf("%w: %w", errMaybeExecuted, err)
	}
	return response, err
}

func (t transport) closeIdleConnections() {
	t.http1.CloseIdleConnections()
	t.negotiating.CloseIdleConnections()
}

// peerConn leaves it to reads to report that the peer has closed the connection. An owner that
// rejects an upload does that, and the Transport would prefer the failed write to the response.
type peerConn struct{ net.Conn }

func (c peerConn) Write(p []byte) (int, error) {
	n, err := c.Conn.Write(p)
	if errors.Is(err, syscall.EPIPE) || errors.Is(err, syscall.ECONNRESET) {
		return len(p), nil
	}
	return n, err
}

func (c peerConn) CloseWrite() error { return closeWrite(c.Conn) }
