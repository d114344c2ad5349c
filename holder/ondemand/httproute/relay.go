package httproute

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptrace"
	"net/textproto"
	"net/url"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/internal/base/httponce"
)

// This file sends a request to the owner of its key, and decides how long to wait for the response.
// relay_response.go copies that response to the client.
//
// A handler may take any time, so there is no fixed timeout. But if the owner's host is lost, no response or error
// ever arrives. The lease tells the two cases apart: the relay waits for as long as that replica owns the key. Once
// it is a "former owner", the relay gives up if it stays silent.

// How long a former owner may be silent.
const (
	// peerSilence applies if it is still a member of the service. It has then handed the key over, and its response
	// may be on the way. The time counts from when the relay has noticed the change of owner.
	peerSilence = 5 * time.Second
	// lostHostSilence applies if its membership has ended too.
	lostHostSilence = time.Second
)

// minOwnerCheck is the shortest time between two checks of a relay's owner. They use the replica's cache.
const minOwnerCheck = 200 * time.Millisecond

// relay is one attempt to forward a request and to copy its response. Unlike httputil.ReverseProxy, it
// keeps headers, flushes, and the data that a client sends ahead of an upgrade.
type relay struct {
	*forwarder                   // has the client's request, as the field in
	w            responseWriter  // to the client
	body         httponce.Body   // the request's body, if it is streamed
	streamsCtx   context.Context // ends when a relayed WebSocket must be cut: at a shutdown or a change of owner
	writeTimeout time.Duration   // the WriteTimeout of this replica's server, or 0
	// outerCompression means that outer middleware compresses whatever is written, so the owner must not.
	outerCompression bool
	// waitingSince is when the relay began to wait for the owner, or nil while it writes to the client.
	waitingSince atomic.Pointer[time.Time]
}

// forward relays the response of owner, or returns an error. Unless that is ErrMaybeExecuted, the
// request was not executed.
func (rt *Router[T]) forward(w http.ResponseWriter, f *forwarder, owner *url.URL) error {
	ctx, cancel := context.WithCancelCause(f.in.Context())
	// A shutdown ends rt.routing first, and rt.forwarding when ordinary requests have had their time.
	streamsCtx, endStreams := context.WithCancel(rt.routing)
	defer endStreams()
	r := &relay{forwarder: f, streamsCtx: streamsCtx, outerCompression: w.Header().Get("Content-Encoding") != ""}
	r.w = responseWriter{ResponseWriter: w, source: r, cancel: cancel}
	if server, ok := ctx.Value(http.ServerContextKey).(*http.Server); ok {
		r.writeTimeout = server.WriteTimeout
	}

	// End the relay early if this replica shuts down, or the owner loses the key and falls silent.
	var watcher sync.WaitGroup
	defer watcher.Wait()
	defer r.w.finish() // cancels ctx, which stops the watcher
	unbind := context.AfterFunc(rt.forwarding, func() { r.w.cut(ondemand.ErrStopping) })
	defer unbind()

	watcher.Go(func() {
		address := owner.Scheme + "://" + owner.Host
		replaced := rt.awaitReplacement(ctx, f.key, address)
		if replaced {
			endStreams()
			r.cancelWhenSilent(ctx, func() bool { return rt.replica.IsPeer(address) })
		}
	})

	// If this attempt reads from a streamed body, the request cannot be sent again.
	defer func() { f.consumed = r.body.Detach() }()
	r.beginOwnerRead()
	defer r.beginClientWrite() // the end of the response, or an error, is written after this function
	response, err := r.send(ctx, rt.transport, f.outgoing(owner, &r.body))
	if err != nil {
		return err
	}
	defer response.Body.Close()
	defer cancel(nil) // runs before Close, which would otherwise wait for the client's upload
	return r.respond(response)
}

// awaitReplacement polls the owner of key. It returns true once that is no longer the replica at address, or false
// when ctx ends.
func (rt *Router[T]) awaitReplacement(ctx context.Context, key, address string) bool {
	checks := retry.Backoff{Initial: minOwnerCheck, Max: ondemand.MaxAddressAge, Multiplier: 1.05}
	for n := 0; checks.Sleep(ctx, n); n++ {
		route, err := rt.replica.Resolve(ctx, key)
		if err != nil {
			continue
		}
		route.Done()
		if route.Address != address {
			return true
		}
	}
	return false
}

// cancelWhenSilent cancels the relay once a former owner has sent nothing for too long. Time spent
// writing to the client does not count, so that a slow client still gets a finished response.
func (r *relay) cancelWhenSilent(ctx context.Context, isPeer func() bool) {
	replacedAt := time.Now()
	for retry.Sleep(ctx, minOwnerCheck) {
		since := r.waitingSince.Load()
		if since == nil {
			continue
		}
		silence := time.Since(*since)
		silenceSinceReplaced := min(silence, time.Since(replacedAt))
		if silenceSinceReplaced >= peerSilence || (silence >= lostHostSilence && !isPeer()) {
			r.w.cancel(errOwnerReplaced)
		}
	}
}

// beginOwnerRead records that the relay is about to read from the owner, and lifts the write deadline.
func (r *relay) beginOwnerRead() {
	r.waitingSince.Store(new(time.Now()))
	if r.writeTimeout > 0 {
		_ = r.w.SetWriteDeadline(time.Time{})
	}
}

// beginClientWrite records that the relay is about to write to the client.
//
// WriteTimeout normally limits a whole response. The owner's server already enforces that, and its handler may have
// extended the deadline, which this replica cannot see. So here the timeout limits only each write.
func (r *relay) beginClientWrite() {
	r.waitingSince.Store(nil)
	if r.writeTimeout > 0 {
		_ = r.w.SetWriteDeadline(time.Now().Add(r.writeTimeout))
	}
}

// beginStream implements [source], and is called when the connection is upgraded. The AfterFunc need not be
// stopped, because forward cancels r.streamsCtx when it returns.
func (r *relay) beginStream() {
	context.AfterFunc(r.streamsCtx, func() { r.w.cut(ondemand.ErrStopping) })
}

// ended implements [source]. A relay notices a truncated response by the error of its read.
func (r *relay) ended() bool { return false }

// send returns the final response, and relays the informational ones.
func (r *relay) send(ctx context.Context, t httponce.Transport, out *http.Request) (*http.Response, error) {
	if r.outerCompression {
		out.Header.Del("Accept-Encoding")
	}

	// After a cancellation, the transport can still call back when send has returned. send therefore
	// leaves this mutex locked, which waits for a callback in progress and disables later ones.
	var callbackMu sync.Mutex
	defer callbackMu.Lock()
	trace := &httptrace.ClientTrace{Got1xxResponse: func(status int, header textproto.MIMEHeader) error {
		if status == http.StatusContinue { // reading the body sends the client a 100
			return nil
		}
		stillInSend := callbackMu.TryLock()
		if stillInSend {
			defer callbackMu.Unlock()
			r.writeInformational(status, http.Header(header))
		}
		return nil
	}}

	response, err := t.Send(httptrace.WithClientTrace(ctx, trace), out)
	// If the upload has exceeded an [http.MaxBytesReader], report that, so that the client gets 413.
	if tooLargeErr := r.body.TooLarge(); err != nil && tooLargeErr != nil {
		return nil, fmt.Errorf("%w: %w", httponce.ErrMaybeExecuted, tooLargeErr)
	}
	return response, err
}

// writeInformational sends a 1xx response, and preserves the header of the final one.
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
