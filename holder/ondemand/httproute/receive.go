package httproute

import (
	"bufio"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/leasenode/leasenode/internal/base/hop"
	"github.com/leasenode/leasenode/internal/base/httponce"
)

// This file is the owner's side of forwarding. A forwarded request has a marker: a header that names the
// key and the intended owner, with a random nonce. See package hop.

const (
	// mismatchHeader marks a rejection by a replica that computes another key than the sender.
	mismatchHeader = "Leasenode-Key-Mismatch"
	// continueHeader says that the sender expects 100 Continue, but its client does not.
	continueHeader = "Leasenode-Continue"

	// firstByteTimeout is how long a handler is delayed for a client that waits for it to write first.
	firstByteTimeout = 250 * time.Millisecond
)

// readMarker returns the marker of a request that another replica has forwarded to this one.
func (rt *Router[T]) readMarker(r *http.Request, key string) (hop.Marker, bool) {
	marker, ok := hop.Read(r)
	if !ok || marker.Key == key {
		return marker, ok
	}

	// The marker names another key. Either the sender computes keys differently, or a handler has copied
	// a forwarded request for a nested call, and changed only the header with the key. In that case, the
	// original is being served here or was sent to a peer, and the marker does not count.
	_, servedHere := rt.receiving.Load(marker.Nonce)
	sentToPeer := marker.Address != rt.replica.Address() && rt.replica.IsPeer(marker.Address)
	return marker, !servedHere && !sentToPeer
}

// withoutMarker returns a copy of r for a handler. It never sees the marker, so none of its responses can
// pass for a rejection and cause a replay.
func withoutMarker(r *http.Request) *http.Request {
	r = new(*r) // a clone would not get the trailers
	r.Header = r.Header.Clone()
	if r.Header.Get(continueHeader) != "" {
		r.Header.Del("Expect")
	}
	r.Header.Del(hop.Header)
	r.Header.Del(continueHeader)
	return r
}

// receive serves a request from another replica, or rejects it.
func (rt *Router[T]) receive(w http.ResponseWriter, r *http.Request, marker hop.Marker, next http.Handler) {
	if !marker.IsFor(rt.replica.Holder().Owner()) {
		reject(w, r)
		return
	}
	route, local := rt.replica.Local(marker.Key)
	if !local {
		reject(w, r)
		return
	}
	defer route.Done()

	rt.receiving.Store(marker.Nonce, nil)
	defer rt.receiving.Delete(marker.Nonce)
	if r.Header.Get(continueHeader) != "" {
		next = requestBodyFirst(next)
	}
	rt.serveLocal(w, withoutMarker(r), route, next)
}

// reject tells the forwarding replica that r was not executed, by repeating its marker.
func reject(w http.ResponseWriter, r *http.Request) {
	switch {
	case r.ProtoMajor > 1: // an unread body does not affect an HTTP/2 connection
	case isBuffered(r): // closing a connection with unread data resets it, which can lose the response
		_, _ = io.Copy(io.Discard, r.Body)
	case r.ContentLength != 0: // the sender must keep the body
		w.Header().Set("Connection", "close")
	}
	w.Header().Set(hop.Header, r.Header.Get(hop.Header))
	w.WriteHeader(http.StatusMisdirectedRequest)
}

// requestBodyFirst sends 100 Continue before it calls next. Otherwise, a handler that writes before it
// reads would never get the body.
func requestBodyFirst(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		source := &httponce.Body{Source: r.Body} // sees the end when the server does, even if next does not
		body := &requestedBody{Closer: r.Body, reader: bufio.NewReaderSize(source, 1), ready: make(chan struct{})}
		r.Body = body
		inner := innermost(w)
		_, native := inner.(interface{ EnableFullDuplex() error }) // the ResponseWriter of net/http has this method

		switch {
		case r.ProtoMajor > 1:
			// In HTTP/2, the first read sends 100 Continue, even if that corrupts a response that has
			// begun. So read before the handler can write.
			go body.peek()
			defer func() {
				_ = body.Close()
				<-body.ready
			}()
			select {
			case <-body.ready:
			case <-time.After(firstByteTimeout):
			}
		case native:
			inner.WriteHeader(http.StatusContinue)
			close(body.ready)
		default:
			// Wrappers often take an informational status for the final one. A read makes the server send it.
			body.peek()
		}

		next.ServeHTTP(w, r)
		if !source.Complete() {
			lingerOnClose(inner)
		}
	})
}

// lingerOnClose gives a sender time to read the response before its upload is reset. After 100 Continue,
// net/http does that only if a body has exceeded its limit, so this function exceeds a limit on purpose.
func lingerOnClose(w http.ResponseWriter) {
	_, _ = io.ReadAll(http.MaxBytesReader(w, io.NopCloser(strings.NewReader("x")), 0))
}

func innermost(w http.ResponseWriter) http.ResponseWriter {
	if wrapper, ok := w.(interface{ Unwrap() http.ResponseWriter }); ok {
		return innermost(wrapper.Unwrap())
	}
	return w
}

// requestedBody is a request body that the router may have begun to read.
type requestedBody struct {
	io.Closer
	reader *bufio.Reader
	ready  chan struct{} // closed when the handler may read
	err    error         // the error of peek
}

func (b *requestedBody) peek() {
	_, b.err = b.reader.Peek(1)
	close(b.ready)
}

func (b *requestedBody) Read(p []byte) (int, error) {
	<-b.ready
	if b.err != nil {
		return 0, b.err
	}
	return b.reader.Read(p)
}
