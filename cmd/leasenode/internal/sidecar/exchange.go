package sidecar

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httputil"
	"strings"
	"sync"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/internal/base/httponce"
	"github.com/leasenode/leasenode/internal/base/wakeup"
)

const (
	// reservedPrefix begins the headers that only the proxy can send.
	reservedPrefix = "leasenode"
	// maxBufferedBytes limits the bodies that are read before the application sees their request.
	maxBufferedBytes = 64 << 10
	// A request whose client has left is closed at the age of abandonTimeout, or after maxDiscardedBytes of its response.
	abandonTimeout, maxDiscardedBytes = 5 * time.Minute, 16 << 20
	// unconfirmedTimeout is how long a key stays after a request that has ended without a complete response,
	// if there is no callback to stop it.
	unconfirmedTimeout = time.Minute
)

var errUnknownKey = errors.New("the application has not started the key")

// exchange is a request to the application, and the body of its response. Only a complete response
// shows that the application is done with the request, so an exchange outlives its client.
type exchange struct {
	in      *instance
	route   *ondemand.Route[tenant] // nil without a key
	w       http.ResponseWriter
	upload  httponce.Body
	ctx     context.Context
	cancel  context.CancelFunc
	body    io.ReadCloser
	pending bool // the application may have the request, and has not completed the response
	stream  bool // the response does not end on its own
	unpin   func()
}

// serve passes a request to the application. route is nil if it has no key.
func (p *proxy) serve(w http.ResponseWriter, r *http.Request, in *instance, route *ondemand.Route[tenant]) {
	e := &exchange{in: in, route: route, w: w}
	defer e.upload.Detach()
	if route == nil {
		in.passing.Add(1)
		defer in.passing.Add(-1)
	} else {
		held := route.Context // also ends at the drain timeout, which is safe if a stop callback follows
		if p.Callback == "" {
			if held = route.State.firstHeld; held.Err() != nil {
				held = route.Lease.Context()
			}
		}
		e.ctx, e.cancel = context.WithCancel(held)
		in.exchanges.Add(1)
		defer e.finish()
		defer time.AfterFunc(abandonTimeout, func() { context.AfterFunc(r.Context(), e.cancel) }).Stop()
	}
	w.Header()["Content-Type"] = nil // not to be guessed
	reverse := p.reverse
	reverse.Transport = e
	reverse.ServeHTTP(w, r)
}

// rewrite changes as little as possible, but removes whatever could pass for a header of the proxy.
func (p *proxy) rewrite(r *httputil.ProxyRequest) {
	r.Out.URL.Scheme, r.Out.URL.Host, r.Out.URL.RawQuery, r.Out.Trailer = "http", p.Upstream, r.In.URL.RawQuery, nil
	h := r.Out.Header
	h["X-Forwarded-For"] = r.In.Header["X-Forwarded-For"]
	r.SetXForwarded()
	for name, values := range r.In.Header {
		switch {
		case name == "Forwarded", name == "X-Forwarded-Host", name == "X-Forwarded-Proto":
			h[name] = values
		case name == "Expect", len(name) >= len(reservedPrefix) && strings.EqualFold(name[:len(reservedPrefix)], reservedPrefix):
			delete(h, name)
		case name == "Upgrade" && !strings.EqualFold(values[0], "websocket"): // h2c would tunnel unchecked requests
			delete(h, name)
			delete(h, "Connection")
		}
	}
}

// RoundTrip implements [http.RoundTripper] for the proxy's own copy of the request.
func (e *exchange) RoundTrip(r *http.Request) (response *http.Response, err error) {
	if r.ContentLength > 0 && r.ContentLength <= maxBufferedBytes {
		body := make([]byte, r.ContentLength)
		if _, err := io.ReadFull(r.Body, body); err != nil {
			return nil, fmt.Errorf("read the request body: %w", err)
		}
		r.Body, r.Close = io.NopCloser(bytes.NewReader(body)), resemblesRequest(body)
	} else if r.Body != nil {
		e.upload.Source, r.Body, r.Close = r.Body, io.NopCloser(&e.upload), true
	}
	if e.route == nil {
		response, err = e.in.app.transport.Send(r.Context(), r)
	} else {
		response, err = e.sendOwned(r)
	}
	if r.ProtoMajor == 1 && e.upload.Source != nil && !e.upload.Complete() {
		_ = http.NewResponseController(e.w).EnableFullDuplex() // or the server would discard part of the upload
		e.w.Header().Set("Connection", "close")
	}
	return response, err
}

// resemblesRequest reports whether body must be the last on its connection. Some servers parse a body
// that the handler has not read as the next request, whose headers the proxy has never seen.
func resemblesRequest(body []byte) bool {
	if bytes.IndexByte(body, '\n') < 0 {
		return false
	}
	body = bytes.ToLower(body)
	return bytes.Contains(body, []byte("http/")) || bytes.Contains(body, []byte("get ")) || bytes.Contains(body, []byte(reservedPrefix))
}

func (e *exchange) sendOwned(r *http.Request) (*http.Response, error) {
	if r.Body != nil { // otherwise the router has just checked
		if err := e.check(); err != nil {
			return nil, err
		}
	}
	maps.Copy(r.Header, e.route.State.header)
	response, err := e.in.transport.Send(e.ctx, r)
	if err != nil {
		e.pending = errors.Is(err, httponce.ErrMaybeExecuted)
		return nil, err
	}
	e.body, response.Body, e.pending = response.Body, e, true
	e.stream = response.StatusCode == http.StatusSwitchingProtocols || strings.HasPrefix(response.Header.Get("Content-Type"), "text/event-stream")
	if e.stream || response.ContentLength < 0 {
		e.pin() // or the router would end the response to move the key
		context.AfterFunc(r.Context(), func() {
			if e.stream || errors.Is(context.Cause(r.Context()), ondemand.ErrStopping) {
				e.cancel()
			}
		})
	}
	if err := e.check(); err != nil {
		return nil, fmt.Errorf("%w: %w", httponce.ErrMaybeExecuted, err)
	}
	if response.StatusCode == http.StatusMisdirectedRequest && e.in.app.Callback != "" {
		wakeup.Signal(e.route.State.unknown)
		return nil, errUnknownKey
	}
	return response, nil
}

// check returns nil if the application owns the key.
func (e *exchange) check() error {
	if e.route.State.stopped.Load() { // the lease can resume after that
		return ondemand.ErrStopping
	}
	return cmp.Or(e.route.Lease.Check(), context.Cause(e.in.alive))
}

// Read returns only what the application has sent while it owned the key, including the end.
func (e *exchange) Read(p []byte) (int, error) {
	n, err := e.body.Read(p)
	if _, upgraded := e.body.(io.Writer); !upgraded && errors.Is(err, io.EOF) {
		e.pending = false
	}
	if err := e.check(); err != nil {
		return 0, err
	}
	return n, err
}

// Write is called only after an upgrade.
func (e *exchange) Write(p []byte) (int, error) {
	conn, upgraded := e.body.(io.Writer)
	if err := e.check(); err != nil || !upgraded {
		return 0, cmp.Or[error](err, http.ErrNotSupported)
	}
	return conn.Write(p)
}

// Close leaves a response that ends on its own to finish.
func (e *exchange) Close() error {
	if e.stream {
		return e.body.Close()
	}
	return nil
}

func (e *exchange) pin() {
	if e.unpin == nil && e.in.app.Callback == "" {
		e.unpin = e.route.Pin()
	}
}

// finish keeps the key for as long as the application may be serving the request.
func (e *exchange) finish() {
	in := e.in
	defer in.exchanges.Add(-1)
	if e.body != nil {
		if e.pending && !e.stream {
			timeout := time.AfterFunc(abandonTimeout, e.cancel)
			_, _ = io.CopyN(io.Discard, e, maxDiscardedBytes) // Read records the end
			timeout.Stop()
		}
		_ = e.body.Close()
	}
	if e.cancel(); e.pending {
		e.pin()
	}
	switch unpin := e.unpin; {
	case unpin == nil:
	case !e.pending:
		unpin()
	default:
		in.unconfirmed.Add(1)
		go func() { // the replica waits for the pin
			defer unpin()
			defer in.unconfirmed.Add(-1)
			in.awaitUnconfirmed(e.route.Lease)
		}()
	}
}

// awaitUnconfirmed waits for unconfirmedTimeout, or until l has not been held for a TTL. Even an evicted
// lease has expired by then.
func (in *instance) awaitUnconfirmed(l *holder.Lease) {
	ctx, cancel := context.WithTimeout(in.alive, unconfirmedTimeout)
	defer cancel()
	for await(ctx, l.Context().Done()) && await(ctx, time.After(in.app.TTL)) && l.Held() {
	}
}

// buffers implements [httputil.BufferPool].
type buffers struct{ pool sync.Pool }

type buffer = [32 << 10]byte

func (b *buffers) Get() []byte  { return b.pool.Get().(*buffer)[:] }
func (b *buffers) Put(p []byte) { b.pool.Put((*buffer)(p)) }
