package httproute

import (
	"context"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptrace"
	"net/textproto"
	"net/url"
	"sync"
	"time"

	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/internal/base/httponce"
)

// A client has sent this replica a request for a key that another replica owns. This file passes the request to that
// owner, and copies the response back. To "cut" a response is to end it early: its request is canceled, and its reads
// and writes soon fail.

// relay is one attempt to forward a request and to copy its response. Unlike httputil.ReverseProxy, it
// keeps headers, flushes, and the data that a client sends ahead of an upgrade.
type relay struct {
	forwarder    *forwarder      // has the client's request, and outlives the attempt
	w            responseWriter  // to the client
	body         httponce.Body   // the request's body, if it is streamed
	streamsCtx   context.Context // ends when a relayed WebSocket must be cut: at a shutdown or a change of owner
	endStreams   func()          // cancels streamsCtx
	writeTimeout time.Duration   // the WriteTimeout of this replica's server, or 0
	// outerCompression is set if middleware around the router compresses whatever the relay writes. The owner must then
	// not compress the response too.
	outerCompression bool
	// silence is how long the relay has been waiting for data from the owner. [Router.watchOwner] uses it to give up on
	// an owner that hangs. Time spent writing to the client does not count, so a slow client does not cause that.
	silence stopwatch
}

// forward sends the request in f to owner, and relays the response. Any error other than [httponce.ErrMaybeExecuted]
// means that the request was not executed.
func (rt *Router[T]) forward(w http.ResponseWriter, f *forwarder, owner *url.URL) error {
	r, ctx := rt.newRelay(w, f)

	// rt.forwarding ends in a shutdown, when the time for forwarded requests is up.
	unbindShutdown := context.AfterFunc(rt.forwarding, r.cutForStop)
	// watchOwner cancels ctx if the owner has lost the key, and has stopped sending.
	var watcher sync.WaitGroup
	watcher.Go(func() { rt.watchOwner(ctx, r, owner.Scheme+"://"+owner.Host) })
	defer func() {
		unbindShutdown()
		r.w.finish() // cancels ctx, which stops the watcher
		watcher.Wait()
		r.endStreams()
	}()

	return r.exchange(ctx, rt.transport, owner)
}

// newRelay returns a relay, and a context that ends when its response is cut or finished.
func (rt *Router[T]) newRelay(w http.ResponseWriter, f *forwarder) (*relay, context.Context) {
	ctx, cancel := context.WithCancelCause(f.in.Context())
	r := &relay{forwarder: f, outerCompression: w.Header().Get("Content-Encoding") != ""}
	// A shutdown ends rt.routing before rt.forwarding, so it cuts streams sooner than other requests.
	r.streamsCtx, r.endStreams = context.WithCancel(rt.routing)
	r.w = responseWriter{ResponseWriter: w, source: r, cancel: cancel}
	if server, ok := ctx.Value(http.ServerContextKey).(*http.Server); ok {
		r.writeTimeout = server.WriteTimeout
	}
	return r, ctx
}

// exchange sends the request, and copies the response to the client.
func (r *relay) exchange(ctx context.Context, t httponce.Transport, owner *url.URL) error {
	r.beginOwnerRead()
	defer r.endExchange()
	response, err := r.send(ctx, t, r.newRequest(owner))
	if err != nil {
		return err
	}
	defer func() {
		r.w.cancel(nil) // Close would otherwise wait for the client's upload
		_ = response.Body.Close()
	}()
	return r.respond(response)
}

// endExchange takes the request's body back from the transport, and tells the forwarder whether any of it was read.
func (r *relay) endExchange() {
	r.beginClientWrite() // the end of the response, or an error, is still to be written
	bodyWasRead := r.body.Detach()
	r.forwarder.consumed = bodyWasRead // a streamed body that was read cannot be sent again
}

// newRequest returns the request of this attempt, with its body.
func (r *relay) newRequest(owner *url.URL) *http.Request {
	out := r.forwarder.outgoing(owner)
	switch {
	case r.forwarder.buffered != nil: // a small body, which is in memory
		out.Body = r.forwarder.request().Body
	case out.ContentLength != 0: // any other body is streamed from the client
		r.body.Source = r.forwarder.in.Body
		out.Body = io.NopCloser(&r.body)
		r.withholdBody(out)
	}
	return out
}

// withholdBody makes out send its body only when the receiver has confirmed that it owns the key, because a streamed
// body can be sent only once.
func (r *relay) withholdBody(out *http.Request) {
	if r.forwarder.in.Header.Get("Expect") == "" {
		out.Header.Set(continueHeader, "1") // tells the owner that Expect is from the router, not the client
	}
	out.Header.Set("Expect", "100-continue")
}

// beginOwnerRead records that the relay is about to read from the owner, and lifts the write deadline.
func (r *relay) beginOwnerRead() {
	r.silence.restart()
	if r.writeTimeout > 0 {
		_ = r.w.SetWriteDeadline(time.Time{})
	}
}

// beginClientWrite records that the relay is about to write to the client.
//
// WriteTimeout normally limits a whole response. The owner's server already enforces that, and its handler may have
// extended the deadline, which this replica cannot see. So here the timeout limits only each write.
func (r *relay) beginClientWrite() {
	r.silence.stop()
	if r.writeTimeout > 0 {
		_ = r.w.SetWriteDeadline(time.Now().Add(r.writeTimeout))
	}
}

// beginStream implements [source], and is called when the connection is upgraded. The AfterFunc need not be
// stopped, because forward cancels r.streamsCtx when it returns.
func (r *relay) beginStream() { context.AfterFunc(r.streamsCtx, r.cutForStop) }

func (r *relay) cutForStop() { r.w.cut(ondemand.ErrStopping) }

// cutIsImminent implements [source]. It is always false, because the lease is on another replica. If that replica cuts
// the response, the relay's read fails.
func (r *relay) cutIsImminent() bool { return false }

// send returns the final response, and relays the informational ones.
func (r *relay) send(ctx context.Context, t httponce.Transport, out *http.Request) (*http.Response, error) {
	if r.outerCompression {
		out.Header.Del("Accept-Encoding")
	}

	// After a cancellation, the transport can call Got1xxResponse even though send has returned. The gate keeps such a
	// late call from writing to the client.
	var callbacks gate
	defer callbacks.close()
	trace := &httptrace.ClientTrace{Got1xxResponse: func(status int, header textproto.MIMEHeader) error {
		if status == http.StatusContinue { // net/http sends the client its own 100 when the body is read
			return nil
		}
		callbacks.do(func() { r.writeInformational(status, http.Header(header)) })
		return nil
	}}

	response, err := t.Send(httptrace.WithClientTrace(ctx, trace), out)
	// If the upload has exceeded an [http.MaxBytesReader], report that, so that the client gets 413.
	if tooLargeErr := r.body.TooLarge(); err != nil && tooLargeErr != nil {
		return nil, fmt.Errorf("%w: %w", httponce.ErrMaybeExecuted, tooLargeErr)
	}
	return response, err
}

// writeInformational sends a 1xx response. A ResponseWriter has one header map for all its responses, so the fields
// that are already set for the final response are put aside meanwhile.
func (r *relay) writeInformational(status int, header http.Header) {
	final := r.w.Header().Clone()
	replaceHeader(r.w.Header(), header)
	r.w.WriteHeader(status)
	replaceHeader(r.w.Header(), final)
}

func replaceHeader(h, with http.Header) {
	clear(h)
	maps.Copy(h, with)
}

// gate lets one goroutine make calls until another closes it.
type gate struct {
	mu     sync.Mutex
	closed bool
}

// do calls f, unless the gate is closed.
func (g *gate) do(f func()) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.closed {
		f()
	}
}

// close waits for a call in progress, and prevents all later ones.
func (g *gate) close() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.closed = true
}
