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
	"sync/atomic"

	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/internal/base/httponce"
	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// maxBufferedBytes limits the bodies that are read before the application sees their request.
const maxBufferedBytes = 64 << 10

var errUnknownKey = errors.New("the application has not started the key")

// exchange is one request to the application, with its response.
//
// [httputil.ReverseProxy] does the copying. The exchange serves as its transport (RoundTrip) and as
// the body of the response (Read, Write, Close), so that it can check the lease before any part of the
// response goes to the client. That check is the "gate", in output.go.
//
// With --sqlite, the gate also waits for "barriers". A barrier stands for the commits that a tenant's database had
// when a part of the response arrived. Waiting for it means waiting until those commits are uploaded.
//
// The calls nest like this:
//
//	pass
//	  RoundTrip
//	    prepareBody        buffers a small request body
//	    fetchResponse
//	      sendToApp        checks the lease, sends the request, and waits for the response's header
//	      claimCreatedKey  acquires a key that the response creates, if any
//	      gate             waits for the barriers, and checks the lease again
//	  Read                 passes each part of the response's body through the same gate
//	  finish
type exchange struct {
	instance *instance           // of the application
	w        http.ResponseWriter // to the client
	buffers  httputil.BufferPool
	// ctx is the request's context. It ends when the client leaves, when the key is fenced, or when a move
	// stops waiting for the request.
	ctx context.Context

	// An [ondemand.Route] marks a key as in use, which keeps it on this replica until Done is called. Its State is
	// the key's [tenant], and its Context ends when the key must no longer be used.
	//
	// An exchange can involve two keys, because a response can create one, as a login creates a session ID.
	route         *ondemand.Route[tenant]
	createdRoute  *ondemand.Route[tenant] // for a key that the response creates; usually nil
	unbindCreated func() bool             // stops watching the context of createdRoute

	upload         httponce.Body  // the request's body, if it is streamed
	appResponse    *http.Response // from the application; reading its body to the end sets its trailers
	appBody        io.ReadCloser  // the body of appResponse
	clientResponse *http.Response // a copy of appResponse for the client, whose body is the exchange

	ahead atomic.Pointer[readAhead] // buffers the body while the gate waits for commits; nil until then

	// responsePending means that the application may have the request, and has not completed the response.
	responsePending bool
}

// hasKey reports whether the request has a key.
func (e *exchange) hasKey() bool { return e.route != nil }

// passKeyless passes a request without a key to the application.
//
// Such a request has no route, so a shutdown needs another way to wait for it and to cut it. The shutdown waits for
// p.keylessRequests to reach 0, and then cancels p.keylessCtx.
func (p *proxy) passKeyless(w http.ResponseWriter, r *http.Request, inst *instance) {
	if p.keylessCtx.Err() != nil {
		p.respond(w, r, errUnreachable)
		return
	}
	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()
	unbind := context.AfterFunc(p.keylessCtx, cancel)
	defer unbind()
	if !isWebSocket(r) { // a shutdown does not wait for those
		p.keylessRequests.Add(1)
		defer p.keylessRequests.Add(-1)
	}
	p.pass(w, r.WithContext(ctx), &exchange{instance: inst})
}

// pass passes a request to the application, and its response to the client.
func (p *proxy) pass(w http.ResponseWriter, r *http.Request, e *exchange) {
	e.w = w
	e.ctx = r.Context()
	e.buffers = p.reverseProxy.BufferPool
	defer e.finish()

	w.Header()["Content-Type"] = nil // keeps net/http from guessing one
	// Each exchange has its own copy of the ReverseProxy, whose hooks point to it.
	reverse := p.reverseProxy
	reverse.Rewrite = e.rewrite
	reverse.Transport = e
	reverse.ErrorHandler = func(w http.ResponseWriter, r *http.Request, err error) {
		// If the application has accepted a WebSocket, it has executed the request, whatever fails afterward.
		if e.upgraded() {
			err = fmt.Errorf("%w: %w", httponce.ErrMaybeExecuted, err)
		}
		p.respond(w, r, fmt.Errorf("%w: %w", errUnreachable, err))
	}
	reverse.ServeHTTP(w, r)
}

// RoundTrip implements [http.RoundTripper]. It may change r, which is the proxy's own copy of the
// request.
func (e *exchange) RoundTrip(r *http.Request) (*http.Response, error) {
	if err := e.prepareBody(r); err != nil {
		return nil, err
	}
	// Drop informational (1xx) responses, which would reach the client without a check of the lease.
	httptrace.ContextClientTrace(r.Context()).Got1xxResponse = nil

	fromHTTP1 := r.ProtoMajor == 1 // read it now, because sending r overwrites it
	response, err := e.fetchResponse(r)
	if fromHTTP1 && e.stillUploading() {
		// The application has responded while the client is still uploading. In HTTP/1, net/http discards unread
		// input when a response begins, unless full duplex is enabled. The application may never read the rest, so
		// the client's connection cannot be reused.
		_ = http.NewResponseController(e.w).EnableFullDuplex()
		e.w.Header().Set("Connection", "close")
	}
	return response, err
}

// stillUploading reports whether the request's body is streamed, and has not been read to its end.
func (e *exchange) stillUploading() bool { return e.upload.Source != nil && !e.upload.Complete() }

// prepareBody buffers a small body, and streams any other.
//
// It also prevents request smuggling. If a handler does not read its body, some servers parse that body as the next
// request on the connection, and the proxy has never checked the key of that request. So prepareBody sets r.Close,
// which ends the connection after this request, for any body that could contain a request: one that has a line
// break, or that is streamed and so cannot be inspected.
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

// fetchResponse sends the request, and returns the response once its header may go to the client.
func (e *exchange) fetchResponse(r *http.Request) (*http.Response, error) {
	if err := e.sendToApp(r); err != nil {
		return nil, err
	}

	// The client gets a copy of the response, whose body is read through [exchange.Read].
	e.appBody = e.appResponse.Body
	response := new(*e.appResponse)
	response.Trailer = response.Trailer.Clone()
	response.Body = e
	e.clientResponse = response
	removeProxyStatus(response.Header)
	allowGRPCTrailers(response)

	if err := e.claimCreatedKey(r.Context(), response); err != nil {
		return nil, notPlacedError{err}
	}

	// Even the header can acknowledge a write, so it waits until the commits so far are stored. Meanwhile the
	// body is read ahead.
	commitBarriers := e.barriers()
	e.readAheadIfWaiting(commitBarriers)
	if err := e.gate(commitBarriers); err != nil {
		return nil, fmt.Errorf("%w: %w", httponce.ErrMaybeExecuted, err)
	}

	// At this signal, [instance.watchKey] gives the key up, so that it starts again.
	if e.appHasForgottenKey(response) {
		wakeup.Signal(e.route.State.unknownToApp)
		return nil, errUnknownKey
	}
	return response, nil
}

// appHasForgottenKey reports whether response says that the application does not know the request's key. Status 421 has
// that meaning only with --callback, through which the proxy tells the application which keys it has.
func (e *exchange) appHasForgottenKey(response *http.Response) bool {
	return response.StatusCode == http.StatusMisdirectedRequest && e.hasKey() && e.instance.Callback != ""
}

// sendToApp sends the request, waits for the response's header, and sets e.appResponse.
func (e *exchange) sendToApp(r *http.Request) (err error) {
	if e.hasKey() && e.route.State.database != nil {
		// This keeps the proxy's own SQLite checkpoints, which lock the database, out of the request's way.
		if err := e.route.State.database.BeginRequest(r.Context()); err != nil {
			return fmt.Errorf("%w: %w", errNoDatabase, err)
		}
		defer e.route.State.database.EndRequest()
	}
	if err := e.checkOwnership(); err != nil {
		return err
	}

	// A request with a key gets the tenant's headers. It is also recorded as unanswered until the application
	// responds, so that if the application hangs, the proxy knows which keys may have caused that.
	via := e.instance.upstream
	now := e.instance.now()
	if e.hasKey() {
		maps.Copy(r.Header, e.route.State.header)
		e.instance.unanswered.add(e, sentRequest{e.route.State.key, now})
	} else if e.instance.ended() {
		// The upstream of an ended instance no longer connects. A request without a key needs no lease, so it can
		// go to whichever process is listening now.
		via = e.instance.app.upstream
	}
	clientOf(e.w).sentAt.Store(int64(now)) // for the detection of hangs; see [clients.tick]

	e.appResponse, err = via.send(r.Context(), r)
	e.responsePending = err == nil || errors.Is(err, httponce.ErrMaybeExecuted)
	if err != nil {
		// The request deliberately stays in unanswered: its client may have given up because it made the application
		// hang. [unanswered.prune] removes it once it cannot be the cause of a hang.
		return err
	}
	e.instance.unanswered.remove(e)
	e.instance.app.noteResponse()
	return nil
}

// claimCreatedKey makes this replica the owner of a key that the response creates, such as a session ID
// in a Set-Cookie header. The rest of the response then needs that key's lease too. If the key already
// has an owner elsewhere, nothing changes.
func (e *exchange) claimCreatedKey(ctx context.Context, response *http.Response) error {
	key, err := e.instance.rules.Named(response)
	isRequestKey := e.hasKey() && key == e.route.State.key
	if key == "" || isRequestKey { // no key was created; err is set if the response has an invalid one
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, e.instance.routeTimeout())
	defer cancel()
	route, err := e.instance.replica.Claim(ctx, e.instance.Service+"/"+key)
	if err != nil {
		return err
	}
	if route.Lease == nil { // another replica owns the key
		return nil
	}

	e.createdRoute = route
	if e.upgraded() {
		route.Stream() // a WebSocket never ends by itself, so a move must not wait for it
	}
	// End the response if the created key is fenced or has to move.
	e.unbindCreated = context.AfterFunc(route.Context, func() {
		_ = e.appBody.Close()
		e.noteCut(route)
		route.Done() // without waiting for a slow client
	})
	return nil
}

// checkOwnership returns nil if the application owns the keys of the exchange.
func (e *exchange) checkOwnership() error {
	return cmp.Or(e.checkRoute(e.route), e.checkRoute(e.createdRoute))
}

func (e *exchange) checkRoute(route *ondemand.Route[tenant]) error {
	switch {
	case route == nil:
		return nil
	// When a lease is fenced, the application is told to stop the key. A late renewal can make the lease valid again,
	// but the key stays stopped, so checking the lease is not enough.
	case route.State.stopped.Load():
		return ondemand.ErrStopping
	default:
		return cmp.Or(route.Lease.Check(), context.Cause(e.instance.alive))
	}
}

// upgraded reports whether the exchange has become a WebSocket.
func (e *exchange) upgraded() bool {
	return e.clientResponse != nil && e.clientResponse.StatusCode == http.StatusSwitchingProtocols
}

// Read reads the body of the response. Each part, and also the end, must first pass [exchange.gate].
func (e *exchange) Read(p []byte) (int, error) {
	c := e.nextChunk(p)
	if !e.upgraded() && errors.Is(c.err, io.EOF) {
		e.responsePending = false
		e.clientResponse.Trailer = e.appResponse.Trailer
		removeProxyStatus(e.clientResponse.Trailer)
	}
	if err := e.gate(c.barriers); err != nil {
		return 0, err
	}
	return len(c.data), c.err
}

// Write sends a WebSocket client's data to the application, if the lease is still held.
func (e *exchange) Write(p []byte) (int, error) {
	if err := e.checkOwnership(); err != nil {
		return 0, err
	}
	conn, upgraded := e.appBody.(io.Writer)
	if !upgraded {
		return 0, http.ErrNotSupported
	}
	return conn.Write(p)
}

func (e *exchange) Close() error { return e.appBody.Close() }

// finish cleans up after the exchange.
//
// Closing an incomplete response "cuts" the connection to the application, which may react by saving the tenant's
// state. noteCut() records the time, so that the key is kept for [Config.GracePeriod] while it does.
func (e *exchange) finish() {
	e.upload.Detach()
	if e.appBody != nil {
		_ = e.appBody.Close()
	}
	if ahead := e.ahead.Load(); ahead != nil {
		ahead.stop()
	}
	if e.responsePending {
		e.noteCut(e.route)
		e.noteCut(e.createdRoute)
	}
	if e.createdRoute != nil {
		e.unbindCreated()
		e.createdRoute.Done()
	}
}

// noteCut records that a connection for the route's key has just ended without a complete response.
func (e *exchange) noteCut(route *ondemand.Route[tenant]) {
	if route != nil {
		route.State.cutAt.Store(int64(e.instance.now()))
		if e.upgraded() {
			route.State.socketCutAt.Store(int64(e.instance.now()))
		}
	}
}
