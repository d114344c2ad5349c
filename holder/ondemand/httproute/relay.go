package httproute

import (
	"context"
	"errors"
	"fmt"
	"io"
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
	"github.com/leasenode/leasenode/internal/base/hop"
	"github.com/leasenode/leasenode/internal/base/httponce"
)

// headerDelay is how long a header waits to share a packet with a body of known length.
const headerDelay = 10 * time.Millisecond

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
	var watcher sync.WaitGroup
	defer watcher.Wait()
	defer r.w.finish()
	defer context.AfterFunc(rt.forwarding, func() { r.w.cut(ondemand.ErrStopping) })()
	watcher.Go(func() {
		address := owner.Scheme + "://" + owner.Host
		if rt.awaitReplacement(ctx, f.key, address) {
			endStreams()
			r.cancelWhenSilent(ctx, func() bool { return rt.replica.IsPeer(address) })
		}
	})
	defer func() { f.consumed = r.body.Detach() }()
	r.waitForOwner()
	defer r.waitForClient()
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

// cancelWhenSilent lets a former owner deliver the response that it has produced, however slow the client is.
func (r *relay) cancelWhenSilent(ctx context.Context, isPeer func() bool) {
	replaced := time.Now()
	for retry.Sleep(ctx, minOwnerCheck) {
		since := r.waitingSince.Load()
		if since == nil {
			continue
		}
		silence := time.Since(*since)
		if min(silence, time.Since(replaced)) >= peerSilence || silence >= strangerSilence && !isPeer() {
			r.w.cancel(errOwnerReplaced)
		}
	}
}

// waitForOwner and waitForClient apply the server's WriteTimeout to each write. The owner applies it to
// the whole response, unless its handler extends it.
func (r *relay) waitForOwner() {
	r.waitingSince.Store(new(time.Now()))
	if r.writeTimeout > 0 {
		_ = r.w.SetWriteDeadline(time.Time{})
	}
}

func (r *relay) waitForClient() {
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
	var informing sync.Mutex
	defer informing.Lock() // the transport can still call back after a cancellation
	trace := &httptrace.ClientTrace{Got1xxResponse: func(status int, header textproto.MIMEHeader) error {
		if status != http.StatusContinue && informing.TryLock() { // reading the body sends the client a 100
			defer informing.Unlock()
			own := r.w.Header().Clone()
			replaceHeader(r.w.Header(), http.Header(header))
			r.w.WriteHeader(status)
			replaceHeader(r.w.Header(), own)
		}
		return nil
	}}
	response, err := t.Send(httptrace.WithClientTrace(ctx, trace), out)
	if limit := r.body.TooLarge(); err != nil && limit != nil {
		return nil, fmt.Errorf("%w: %w", httponce.ErrMaybeExecuted, limit)
	}
	return response, err
}

func replaceHeader(h, with http.Header) {
	clear(h)
	maps.Copy(h, with)
}

func (r *relay) respond(response *http.Response) error {
	if response.StatusCode == http.StatusMisdirectedRequest && response.Header.Get(hop.Header) == response.Request.Header.Get(hop.Header) {
		if response.Header.Get(mismatchHeader) != "" {
			return errKeyMismatch
		}
		return errNotOwner
	}
	if owner, ok := response.Body.(io.ReadWriteCloser); ok && response.StatusCode == http.StatusSwitchingProtocols {
		return r.tunnel(response, owner)
	}
	r.waitForOwner() // the header counts as progress
	r.writeHeader(response)
	if err := r.copyBody(response); err != nil {
		r.w.abort(r.in)
	}
	for name, values := range response.Trailer {
		r.w.Header().Del(name) // a header of that name would be repeated
		r.w.Header()[http.TrailerPrefix+name] = values
	}
	return nil
}

func (r *relay) writeHeader(response *http.Response) {
	h := r.w.Header()
	if r.caller == nil { // outer middleware has also run on the owner, whose handler may have removed its headers
		maps.DeleteFunc(h, func(name string, _ []string) bool { return name != "Connection" && name != "Content-Encoding" })
		h["Content-Type"], h["Date"] = nil, nil // suppresses the defaults
	}
	response.Header.Del("Connection")
	maps.Copy(h, response.Header)
	if r.encoded {
		h.Del("Content-Length")
	}
	for name := range response.Trailer {
		h.Add("Trailer", name)
	}
	if r.in.ProtoMajor == 1 && r.body.Source != nil && !r.body.Complete() {
		_ = r.w.controller().EnableFullDuplex() // or the server would discard part of the upload
		h.Set("Connection", "close")            // the owner may never read the rest
	}
	r.w.WriteHeader(response.StatusCode)
}

// copyBody flushes whatever arrives, because the owner may have flushed it.
func (r *relay) copyBody(response *http.Response) error {
	size := int64(32 << 10)
	if response.ContentLength >= 0 {
		size = min(size, response.ContentLength+1)
	}
	buffer := make([]byte, size)
	for n, err := r.readFirst(response, buffer); ; n, err = response.Body.Read(buffer) {
		r.waitForClient()
		if n > 0 {
			if _, err := r.w.Write(buffer[:n]); err != nil {
				return err
			}
		}
		if errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		r.w.Flush()
		r.waitForOwner()
	}
}

// readFirst flushes the header, unless a body of known length follows immediately.
func (r *relay) readFirst(response *http.Response, p []byte) (int, error) {
	if response.ContentLength < 0 {
		r.w.Flush()
	}
	if response.ContentLength <= 0 {
		return response.Body.Read(p)
	}
	flushed := make(chan struct{})
	timer := time.AfterFunc(headerDelay, func() {
		defer close(flushed)
		r.w.Flush()
	})
	n, err := response.Body.Read(p)
	if !timer.Stop() {
		<-flushed
	}
	return n, err
}

// tunnel copies an upgraded connection in both directions, until the owner closes it.
func (r *relay) tunnel(response *http.Response, owner io.ReadWriteCloser) error {
	client, buffer, err := r.w.Hijack()
	if err != nil {
		return fmt.Errorf("%w: upgrade the connection: %w", httponce.ErrMaybeExecuted, err)
	}
	var copying sync.WaitGroup
	defer copying.Wait()
	defer owner.Close()
	copying.Go(func() {
		if _, err := io.Copy(owner, buffer.Reader); err != nil || httponce.CloseWrite(owner) != nil {
			_ = client.Close()
		}
	})
	copying.Go(func() {
		defer client.Close()
		fmt.Fprintf(buffer, "HTTP/1.1 %s\r\n", response.Status)
		_ = response.Header.Write(buffer) // Flush reports errors
		fmt.Fprint(buffer, "\r\n")
		if buffer.Flush() == nil {
			_, _ = io.Copy(client, owner)
		}
	})
	<-r.w.hijacked.closed
	return nil
}
