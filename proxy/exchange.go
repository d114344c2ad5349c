package proxy

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"sync"

	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/internal/base/httponce"
	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// maxBufferedBytes limits the bodies that are read before the application sees their request.
const maxBufferedBytes = 64 << 10

var errUnknownKey = errors.New("the application has not started the key")

// exchange is a request to the application, and the body of its response. It ends with the request's
// context: when the client leaves, or the key is fenced or cut.
type exchange struct {
	in      *instance
	route   *ondemand.Route[tenant] // nil without a key
	w       http.ResponseWriter
	upload  httponce.Body
	body    io.ReadCloser
	pending bool // the application may have the request, and has not completed the response
}

// passKeyless passes a request without a key to the application.
func (p *proxy) passKeyless(w http.ResponseWriter, r *http.Request, in *instance) {
	if p.keyless.Err() != nil {
		p.respondForApplication(w, r, errShuttingDown)
		return
	}
	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()
	unbind := context.AfterFunc(p.keyless, cancel)
	defer unbind()
	if !isWebSocket(r) { // a shutdown does not wait for those
		p.keylessRequests.Add(1)
		defer p.keylessRequests.Add(-1)
	}
	p.pass(w, r.WithContext(ctx), &exchange{in: in})
}

// pass passes a request to the application, and its response to the client.
func (p *proxy) pass(w http.ResponseWriter, r *http.Request, e *exchange) {
	e.w = w
	defer e.finish()
	w.Header()["Content-Type"] = nil // not to be guessed
	reverse := p.reverse
	reverse.Transport = e
	reverse.ServeHTTP(w, r)
}

// RoundTrip implements [http.RoundTripper] for the proxy's own copy of the request.
func (e *exchange) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.ContentLength > 0 && r.ContentLength <= maxBufferedBytes {
		body := make([]byte, r.ContentLength)
		if _, err := io.ReadFull(r.Body, body); err != nil {
			return nil, fmt.Errorf("read the request body: %w", err)
		}
		r.Body, r.Close = io.NopCloser(bytes.NewReader(body)), resemblesRequest(body)
	} else if r.Body != nil {
		e.upload.Source, r.Body, r.Close = r.Body, io.NopCloser(&e.upload), true
	}
	response, err := e.send(r)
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

func (e *exchange) send(r *http.Request) (*http.Response, error) {
	if err := e.check(); err != nil {
		return nil, err
	}
	via := e.in.app.transport
	if e.route != nil {
		via = e.in.transport
		maps.Copy(r.Header, e.route.State.header)
		e.in.unanswered.add(e, sentRequest{e.route.State.key, e.in.now()})
	}
	clientOf(e.w).sentAt.Store(int64(e.in.now()))
	response, err := via.Send(r.Context(), r)
	e.pending = err == nil || errors.Is(err, httponce.ErrMaybeExecuted)
	if err != nil {
		return nil, err
	}
	e.in.unanswered.remove(e)
	e.in.app.noteResponse()
	e.body = response.Body
	response.Body = e
	if err := e.check(); err != nil {
		return nil, fmt.Errorf("%w: %w", httponce.ErrMaybeExecuted, err)
	}
	if response.StatusCode == http.StatusMisdirectedRequest && e.route != nil && e.in.Callback != "" {
		wakeup.Signal(e.route.State.unknown)
		return nil, errUnknownKey
	}
	return response, nil
}

// check returns nil if the application owns the key, or the request has none.
func (e *exchange) check() error {
	if e.route == nil {
		return nil
	}
	if e.route.State.stopped.Load() { // the lease can resume after that
		return ondemand.ErrStopping
	}
	return cmp.Or(e.route.Lease.Check(), context.Cause(e.in.alive))
}

// Read returns only what the application has sent while it owned the key, including the end.
func (e *exchange) Read(p []byte) (int, error) {
	n, err := e.body.Read(p)
	if n > 0 {
		e.in.app.noteResponse()
	}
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

func (e *exchange) Close() error { return e.body.Close() }

// finish closes the connection to the application, unless the response is complete. The application
// may react by saving, so the key's grace period begins.
func (e *exchange) finish() {
	e.upload.Detach()
	if e.body != nil {
		_ = e.body.Close()
	}
	if e.pending && e.route != nil {
		e.route.State.cutAt.Store(int64(e.in.now()))
		if _, upgraded := e.body.(io.Writer); upgraded {
			e.route.State.socketCutAt.Store(int64(e.in.now()))
		}
	}
}

// buffers implements [httputil.BufferPool].
type buffers struct{ pool sync.Pool }

type buffer = [32 << 10]byte

func (b *buffers) Get() []byte  { return b.pool.Get().(*buffer)[:] }
func (b *buffers) Put(p []byte) { b.pool.Put((*buffer)(p)) }
