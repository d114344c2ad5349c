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
	"github.com/leasenode/leasenode/proxy/internal/tenantdb"
)

// maxBufferedBytes limits the bodies that are read before the application sees their request.
const maxBufferedBytes = 64 << 10

var errUnknownKey = errors.New("the application has not started the key")

// exchange is one request to the application, with its response.
//
// [httputil.ReverseProxy] does the copying. The exchange is its transport, so that every part of the response has to
// pass [exchange.gate], which waits until the application's commits are stored, and checks the lease.
type exchange struct {
	instance *instance           // of the application
	w        http.ResponseWriter // to the client
	buffers  httputil.BufferPool
	// ctx is the request's context. It ends when the client leaves, when the key is fenced, or when the key is moving
	// to another replica and cannot wait for the request any longer.
	ctx context.Context

	keys heldKeys // the request's key, and the one that the response creates, if any

	upload httponce.Body // the request's body, if it is streamed

	// setResponse sets these three when the header arrives.
	appResponse    *http.Response // from the application; reading its body to the end sets its trailers
	appBody        io.ReadCloser  // the body of appResponse
	clientResponse *http.Response // a copy of appResponse for the client, with a [gatedBody]

	ahead atomic.Pointer[readAhead] // buffers the body while the gate waits for commits; nil until then

	// responsePending means that the application may have the request, and has not completed the response.
	// sendToApp sets it, and [gatedBody.Read] clears it at the end of the body.
	responsePending bool
}

// hasKey reports whether the request has a key.
func (e *exchange) hasKey() bool { return e.keys.requested != nil }

// tenant returns the state of the request's key. It requires hasKey.
func (e *exchange) tenant() *tenant { return e.keys.requested.State }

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
		p.respond(w, r, e.explain(err))
	}
	reverse.ServeHTTP(w, r)
}

// explain adds to the error of an exchange what [classify] and the log need to know.
func (e *exchange) explain(err error) error {
	// If the application has accepted a WebSocket, it has executed the request, whatever fails afterward.
	if e.upgraded() {
		err = fmt.Errorf("%w: %w", httponce.ErrMaybeExecuted, err)
	}
	if errors.Is(err, tenantdb.ErrNotStored) || errors.Is(err, errNoDatabase) {
		return err // the application is not at fault
	}
	return fmt.Errorf("%w: %w", errUnreachable, err)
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
		e.allowEarlyResponse()
	}
	return response, err
}

// allowEarlyResponse lets the application respond while an HTTP/1 client is still uploading. net/http would otherwise
// discard the unread input when the response begins. The application may never read the rest, so the client's
// connection cannot be reused.
func (e *exchange) allowEarlyResponse() {
	_ = http.NewResponseController(e.w).EnableFullDuplex()
	e.w.Header().Set("Connection", "close")
}

// stillUploading reports whether the request's body is streamed, and has not been read to its end.
func (e *exchange) stillUploading() bool { return e.upload.Source != nil && !e.upload.Complete() }

// prepareBody buffers a small body, and streams any other.
//
// It also prevents request smuggling. A client could send a request for key A whose body is a request for key B. If the
// handler does not read that body, some servers parse it as the next request, although this replica may not own B.
// So r.Close ends the connection after any body that has a line break, or that is streamed and cannot be inspected.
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
	appResponse, err := e.sendToApp(r)
	if err != nil {
		return nil, err
	}
	e.setResponse(appResponse)
	response := e.clientResponse

	// A response can create a key, as a login creates a session ID. This replica must then become that key's owner.
	if err := e.claimCreatedKey(r.Context(), response); err != nil {
		return nil, notPlacedError{cause: err, message: classify(err).message}
	}

	if err := e.gateHeader(); err != nil {
		return nil, fmt.Errorf("%w: %w", httponce.ErrMaybeExecuted, err)
	}

	if e.appHasForgottenKey(response) {
		// Make [instance.watchKey] release the key, so that it starts anew, with another start callback.
		wakeup.Signal(e.tenant().unknownToApp)
		return nil, errUnknownKey
	}
	return response, nil
}

// gateHeader waits until the application's commits so far are in the store, because even the response's header can
// acknowledge a write. Meanwhile the body is read into a buffer.
func (e *exchange) gateHeader() error {
	commitsSoFar := e.currentBarriers()
	e.readAheadIfWaiting(commitsSoFar)
	return e.gate(commitsSoFar)
}

func (e *exchange) setResponse(appResponse *http.Response) {
	e.appResponse = appResponse
	e.appBody = appResponse.Body
	e.clientResponse = e.newClientResponse()
}

// appHasForgottenKey reports whether response says that the application does not know the request's key. Status 421 has
// that meaning only with --callback, through which the proxy tells the application which keys it has.
func (e *exchange) appHasForgottenKey(response *http.Response) bool {
	return response.StatusCode == http.StatusMisdirectedRequest && e.hasKey() && e.instance.Callback != ""
}

// sendToApp sends the request, and waits for the response's header.
func (e *exchange) sendToApp(r *http.Request) (*http.Response, error) {
	if e.hasKey() && e.tenant().database != nil {
		// This keeps the proxy's own SQLite checkpoints, which lock the database, out of the request's way.
		if err := e.tenant().database.BeginRequest(r.Context()); err != nil {
			return nil, fmt.Errorf("%w: %w", errNoDatabase, err)
		}
		defer e.tenant().database.EndRequest()
	}
	if err := e.checkOwnership(); err != nil {
		return nil, err
	}

	if e.hasKey() {
		maps.Copy(r.Header, e.tenant().header)
	}
	e.noteSent()
	response, err := e.upstream().send(r.Context(), r)
	e.responsePending = err == nil || errors.Is(err, httponce.ErrMaybeExecuted)
	if err != nil {
		return nil, err
	}
	e.noteAnswered()
	return response, nil
}

// noteSent records the request for the detection of hangs, and of the keys that may have caused one.
func (e *exchange) noteSent() {
	now := e.instance.now()
	if e.hasKey() {
		e.instance.unanswered.add(e, sentRequest{key: e.tenant().key, at: now})
	}
	requestOf(e.w).noteSent(now)
}

// noteAnswered records that the application has responded, so this request has not made it hang. A request that fails
// stays in the unanswered set until [unanswered.prune] removes it, because a hang may be why its client gave up.
func (e *exchange) noteAnswered() {
	e.instance.unanswered.remove(e)
	e.instance.app.vitals.noteResponse()
}

// upstream returns the connections on which to send the request. Those of the instance reach only the process that has
// its keys, and fail once that process has restarted or hung. A request without a key needs no lease, so it can then go
// to whichever process is listening.
func (e *exchange) upstream() *upstream {
	if !e.hasKey() && e.instance.ended() {
		return e.instance.app.upstream
	}
	return e.instance.upstream
}

// upgraded reports whether the exchange has become a WebSocket.
func (e *exchange) upgraded() bool {
	return e.clientResponse != nil && e.clientResponse.StatusCode == http.StatusSwitchingProtocols
}

// finish cleans up after the exchange.
func (e *exchange) finish() {
	e.upload.Detach()
	if e.appBody != nil {
		_ = e.appBody.Close()
	}
	if ahead := e.ahead.Load(); ahead != nil {
		ahead.stop()
	}
	if e.responsePending {
		// The response is cut short. The application may react to the closed connection by saving state, so noteCut
		// gives it a grace period before it loses these keys.
		e.noteCut(e.keys.requested)
		e.noteCut(e.keys.created)
	}
	e.keys.doneWithCreated()
}

// noteCut records that a connection for the route's key has just ended without a complete response. The application
// may react by saving the tenant's state, so the key is kept for [Config.GracePeriod].
func (e *exchange) noteCut(route *ondemand.Route[tenant]) {
	if route == nil {
		return
	}
	route.State.cuts.noteAny(e.instance.now())
	if e.upgraded() {
		route.State.cuts.noteWebSocket(e.instance.now())
	}
	if e.isStream() {
		e.logCutStream(route)
	}
}

// isStream reports whether the response is a WebSocket, or has a body of unknown length.
func (e *exchange) isStream() bool {
	return e.upgraded() || (e.appResponse != nil && e.appResponse.ContentLength < 0)
}

// logCutStream logs the first of a tenant's streams that ends because its key stops or is fenced.
func (e *exchange) logCutStream(route *ondemand.Route[tenant]) {
	reason := cmp.Or(context.Cause(route.Context), route.Lease.Check())
	if reason == nil || e.instance.ended() { // the client or the application has ended the stream
		return
	}
	route.State.cuts.logOnce.Do(func() {
		e.instance.Log.Warn("cutting the streams of the key", "key", route.Lease.Key(), "reason", reason)
	})
}
