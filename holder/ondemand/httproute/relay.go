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

// How long a relay waits for a replica that no longer owns the key. One that is still a peer has handed
// the key over, and may be slow to deliver its response. Any other has probably lost its host.
const (
	peerSilence     = 5 * time.Second
	strangerSilence = time.Second
)

// minOwnerCheck is the shortest time between two checks of a relay's owner. They use the replica's cache.
const minOwnerCheck = 200 * time.Millisecond

// relay is one attempt to forward a request and to copy its response. Unlike httputil.ReverseProxy, it
// keeps headers, flushes, and the data that a client sends ahead of an upgrade.
type relay struct {
	*forwarder
	w            responseWriter
	body         httponce.Body
	streams      context.Context // until this replica shuts down or the owner is replaced
	writeTimeout time.Duration
	// encoded means that outer middleware compresses whatever is written, so the owner must not.
	encoded bool
	// waitingSince is when the relay began to wait for the owner, or nil while it writes to the client.
	waitingSince atomic.Pointer[time.Time]
}

// forward relays the response of owner, or returns an error. Unless that is ErrMaybeExecuted, the
// request was not executed.
func (rt *Router[T]) forward(w http.ResponseWriter, f *forwarder, owner *url.URL) error {
	ctx, cancel := context.WithCancelCause(f.in.Context())
	streams, endStreams := context.WithCancel(rt.routing)
	defer endStreams()
	r := &relay{forwarder: f, streams: streams, encoded: w.Header().Get("Content-Encoding") != ""}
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

	defer func() { f.consumed = r.body.Detach() }()
	r.beginOwnerRead()
	defer r.beginClientWrite()
	response, err := r.send(ctx, rt.transport, f.outgoing(owner, &r.body))
	if err != nil {
		return err
	}
	defer response.Body.Close()
	defer cancel(nil) // or Close would wait for the client's upload
	return r.respond(response)
}

// awaitReplacement tells a hung owner from a slow one by its lease. It returns true once the replica
// at address has lost key, or false when ctx ends.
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
	replaced := time.Now()
	for retry.Sleep(ctx, minOwnerCheck) {
		since := r.waitingSince.Load()
		if since == nil {
			continue
		}
		silence := time.Since(*since)
		silenceSinceReplaced := min(silence, time.Since(replaced))
		if silenceSinceReplaced >= peerSilence || (silence >= strangerSilence && !isPeer()) {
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

// beginClientWrite records that the relay is about to write to the client. Each write gets the server's
// full WriteTimeout, because the owner already applies it to the whole response, or has extended it.
func (r *relay) beginClientWrite() {
	r.waitingSince.Store(nil)
	if r.writeTimeout > 0 {
		_ = r.w.SetWriteDeadline(time.Now().Add(r.writeTimeout))
	}
}

// beginStream implements [source]. The end of the relay also ends r.streams.
func (r *relay) beginStream() {
	context.AfterFunc(r.streams, func() { r.w.cut(ondemand.ErrStopping) })
}

// ended implements [source]. A relay notices a truncated response by the error of its read.
func (r *relay) ended() bool { return false }

// send returns the final response, and relays the informational ones.
func (r *relay) send(ctx context.Context, t httponce.Transport, out *http.Request) (*http.Response, error) {
	if r.encoded {
		out.Header.Del("Accept-Encoding")
	}

	// After a cancellation, the transport can still call back when send has returned. send therefore
	// leaves this mutex locked, which waits for a callback in progress and disables later ones.
	var informing sync.Mutex
	defer informing.Lock()
	trace := &httptrace.ClientTrace{Got1xxResponse: func(status int, header textproto.MIMEHeader) error {
		if status == http.StatusContinue { // reading the body sends the client a 100
			return nil
		}
		sending := informing.TryLock()
		if sending {
			defer informing.Unlock()
			r.writeInformational(status, http.Header(header))
		}
		return nil
	}}

	response, err := t.Send(httptrace.WithClientTrace(ctx, trace), out)
	if limit := r.body.TooLarge(); err != nil && limit != nil {
		return nil, fmt.Errorf("%w: %w", httponce.ErrMaybeExecuted, limit)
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
