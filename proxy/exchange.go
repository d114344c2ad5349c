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
	"net/http/httptrace"
	"net/http/httputil"
	"sync"
	"sync/atomic"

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
	in       *instance
	route    *ondemand.Route[tenant] // nil without a key
	created  *ondemand.Route[tenant] // of a new key that the response names, or nil
	unbind   func() bool             // from the context of created
	w        http.ResponseWriter
	upload   httponce.Body
	ctx      context.Context // of the request
	buffers  httputil.BufferPool
	received *http.Response            // from the application; reading its body to the end sets its trailers
	response *http.Response            // a copy for the client, whose body is the exchange
	body     io.ReadCloser             // of received
	ahead    atomic.Pointer[readAhead] // nil until output has had to wait
	pending  bool                      // the application may have the request, and has not completed the response
}

// passKeyless passes a request without a key to the application.
func (p *proxy) passKeyless(w http.ResponseWriter, r *http.Request, in *instance) {
	if p.keyless.Err() != nil {
		p.respond(w, r, errUnreachable)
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
	e.ctx = r.Context()
	e.buffers = p.reverse.BufferPool
	defer e.finish()
	w.Header()["Content-Type"] = nil // not to be guessed
	reverse := p.reverse
	reverse.Rewrite = e.rewrite
	reverse.Transport = e
	reverse.ErrorHandler = func(w http.ResponseWriter, r *http.Request, err error) {
		if e.upgraded() { // an upgrade can fail after the response
			err = fmt.Errorf("%w: %w", httponce.ErrMaybeExecuted, err)
		}
		p.respond(w, r, fmt.Errorf("%w: %w", errUnreachable, err))
	}
	reverse.ServeHTTP(w, r)
}

// RoundTrip implements [http.RoundTripper] for the proxy's own copy of the request.
func (e *exchange) RoundTrip(r *http.Request) (*http.Response, error) {
	if err := e.prepareBody(r); err != nil {
		return nil, err
	}
	httptrace.ContextClientTrace(r.Context()).Got1xxResponse = nil // they would leave without a check of the lease
	fromHTTP1 := r.ProtoMajor == 1
	response, err := e.send(r)
	if fromHTTP1 && e.upload.Source != nil && !e.upload.Complete() {
		_ = http.NewResponseController(e.w).EnableFullDuplex() // or the server would discard part of the upload
		e.w.Header().Set("Connection", "close")
	}
	return response, err
}

// prepareBody buffers a small body, and streams any other.
//
// Some servers parse a body that the handler has not read as the next request, whose key the proxy has
// never seen. [upstream.keepsAlive] tests for that, but only with one handler. So a body that could be a whole
// request, which needs a line break, is also the last on its connection.
func (e *exchange) prepareBody(r *http.Request) error {
	switch {
	case r.Body == nil:
	case r.ContentLength > 0 && r.ContentLength <= maxBufferedBytes:
		body := make([]byte, r.ContentLength)
		if _, err := io.ReadFull(r.Body, body); err != nil {
			return fmt.Errorf("%w: %w", errBadBody, err)
		}
		r.Body = io.NopCloser(bytes.NewReader(body))
		r.Close = bytes.ContainsAny(body, "\r\n")
	default:
		e.upload.Source = r.Body
		r.Body = io.NopCloser(&e.upload)
		r.Close = true
	}
	return nil
}

// send returns the response when its header may leave.
func (e *exchange) send(r *http.Request) (*http.Response, error) {
	if err := e.receiveHeader(r); err != nil {
		return nil, err
	}
	e.body = e.received.Body
	response := new(*e.received)
	response.Trailer = response.Trailer.Clone()
	response.Body = e
	e.response = response
	removeProxyStatus(response.Header)
	allowGRPCTrailers(response)
	if err := e.claimNamedKey(r.Context(), response); err != nil {
		return nil, notPlacedError{err}
	}
	commits := e.barriers()
	e.readAheadUnless(commits)
	if err := e.gate(commits); err != nil {
		return nil, fmt.Errorf("%w: %w", httponce.ErrMaybeExecuted, err)
	}
	if response.StatusCode == http.StatusMisdirectedRequest && e.route != nil && e.in.Callback != "" {
		wakeup.Signal(e.route.State.unknown)
		return nil, errUnknownKey
	}
	return response, nil
}

// receiveHeader sends the request, and sets e.received.
func (e *exchange) receiveHeader(r *http.Request) (err error) {
	if e.route != nil && e.route.State.database != nil {
		if err := e.route.State.database.BeginRequest(r.Context()); err != nil {
			return fmt.Errorf("%w: %w", errNoDatabase, err)
		}
		defer e.route.State.database.EndRequest()
	}
	if err := e.check(); err != nil {
		return err
	}
	via, now := e.in.upstream, e.in.now()
	if e.route != nil {
		maps.Copy(r.Header, e.route.State.header)
		e.in.unanswered.add(e, sentRequest{e.route.State.key, now})
	} else if e.in.ended() {
		via = e.in.app.upstream // a restarted application can serve it before it gets keys
	}
	clientOf(e.w).sentAt.Store(int64(now))
	e.received, err = via.send(r.Context(), r)
	e.pending = err == nil || errors.Is(err, httponce.ErrMaybeExecuted)
	if err != nil {
		return err
	}
	e.in.unanswered.remove(e)
	e.in.app.noteResponse()
	return nil
}

// claimNamedKey makes this replica the owner of a new key that the response names, such as a session ID.
// The rest of the response then belongs to that key. A key that has an owner elsewhere is not new.
func (e *exchange) claimNamedKey(ctx context.Context, response *http.Response) error {
	key, err := e.in.rules.Named(response)
	if key == "" || e.route != nil && key == e.route.State.key {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, e.in.routeTimeout())
	defer cancel()
	route, err := e.in.replica.Claim(ctx, e.in.Service+"/"+key)
	if err != nil || route.Lease == nil {
		return err
	}
	e.created = route
	if e.upgraded() {
		route.Stream()
	}
	e.unbind = context.AfterFunc(route.Context, func() {
		_ = e.body.Close()
		e.noteCut(route)
		route.Done() // without waiting for a slow client
	})
	return nil
}

// check returns nil if the application owns the keys of the exchange.
func (e *exchange) check() error { return cmp.Or(e.checkRoute(e.route), e.checkRoute(e.created)) }

func (e *exchange) checkRoute(route *ondemand.Route[tenant]) error {
	switch {
	case route == nil:
		return nil
	case route.State.stopped.Load(): // the lease can resume after that
		return ondemand.ErrStopping
	default:
		return cmp.Or(route.Lease.Check(), context.Cause(e.in.alive))
	}
}

func (e *exchange) upgraded() bool {
	return e.response != nil && e.response.StatusCode == http.StatusSwitchingProtocols
}

// Read returns only what has passed the output gate, including the end.
func (e *exchange) Read(p []byte) (int, error) {
	c := e.nextChunk(p)
	if !e.upgraded() && errors.Is(c.err, io.EOF) {
		e.pending = false
		e.response.Trailer = e.received.Trailer
		removeProxyStatus(e.response.Trailer)
	}
	if err := e.gate(c.barriers); err != nil {
		return 0, err
	}
	return len(c.data), c.err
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
	if ahead := e.ahead.Load(); ahead != nil {
		ahead.stop()
	}
	if e.pending {
		e.noteCut(e.route)
		e.noteCut(e.created)
	}
	if e.created != nil {
		e.unbind()
		e.created.Done()
	}
}

func (e *exchange) noteCut(route *ondemand.Route[tenant]) {
	if route != nil {
		route.State.cutAt.Store(int64(e.in.now()))
		if e.upgraded() {
			route.State.socketCutAt.Store(int64(e.in.now()))
		}
	}
}

// buffers implements [httputil.BufferPool].
type buffers struct{ pool sync.Pool }

type buffer = [32 << 10]byte

func (b *buffers) Get() []byte  { return b.pool.Get().(*buffer)[:] }
func (b *buffers) Put(p []byte) { b.pool.Put((*buffer)(p)) }
