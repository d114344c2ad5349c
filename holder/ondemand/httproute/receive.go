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

// This file is the owner's side of forwarding.
//
// A forwarded request has a "marker": a header that names the key and the intended owner, with a random nonce (see
// package hop). If this replica is not serving the key, it "rejects" the request, with a 421 response that repeats
// the marker. The sender then knows that the request has not run, and can send it elsewhere.
//
// For that, the sender must still have the body. It keeps a small one in memory. With any other, it adds "Expect:
// 100-continue", and waits until this replica accepts the request by sending 100 Continue.

const (
	// mismatchHeader marks a rejection by a replica that computes another key than the sender.
	mismatchHeader = "Leasenode-Key-Mismatch"
	// continueHeader says that the Expect header is from the forwarding replica, not from the client.
	continueHeader = "Leasenode-Continue"

	// firstByteTimeout limits the wait for the first byte of an HTTP/2 body. In a bidirectional stream, the client
	// may send nothing until the handler has written something.
	firstByteTimeout = 250 * time.Millisecond
)

// readMarker returns the marker of r, and whether another replica has forwarded r to this one. key is what this
// replica has computed for r.
func (rt *Router[T]) readMarker(r *http.Request, key string) (hop.Marker, bool) {
	marker, ok := hop.Read(r)
	if !ok || marker.Key == key {
		return marker, ok
	}

	// The marker names another key, which has two possible causes:
	//
	//   - The sender computes keys differently. The request counts as forwarded, and the caller rejects it.
	//   - While it served a forwarded request, the application has copied all its headers into a new request for
	//     another key. That is an ordinary request with a leftover marker.
	//
	// In the second case, the original request is in progress here, or was addressed to another replica.
	_, servedHere := rt.receiving.Load(marker.Nonce)
	sentToPeer := marker.Address != rt.replica.Address() && rt.replica.IsPeer(marker.Address)
	return marker, !servedHere && !sentToPeer
}

// withoutMarker returns a copy of r without the router's headers. If a handler saw the marker, it could echo it in
// a 421 response. The sender would take that for a rejection, and the request would run twice.
func withoutMarker(r *http.Request) *http.Request {
	r = new(*r) // a shallow copy shares the Trailer map, which the server fills in later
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
	if !marker.IsFor(rt.replica.Holder().Owner()) { // it is forged, or for a previous process at this address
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
	case r.ContentLength != 0: // the sender is waiting for 100 Continue, and must not send the body after all
		w.Header().Set("Connection", "close")
	}
	w.Header().Set(hop.Header, r.Header.Get(hop.Header))
	w.WriteHeader(http.StatusMisdirectedRequest)
}

// requestBodyFirst sends 100 Continue before it calls next. net/http sends it only at the first read of the body,
// and not once the response has begun. A handler that writes before it reads would never get the body.
func requestBodyFirst(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		source := &httponce.Body{Source: r.Body} // records whether the body has been read to its end
		body := &requestedBody{Closer: r.Body, reader: bufio.NewReaderSize(source, 1), ready: make(chan struct{})}
		r.Body = body
		inner := innermost(w)
		_, isServersWriter := inner.(interface{ EnableFullDuplex() error }) // only net/http's usually has this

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
		case isServersWriter:
			inner.WriteHeader(http.StatusContinue)
			close(body.ready)
		default:
			// Middleware hides the server's ResponseWriter, and might take WriteHeader(100) for the final status.
			// Read instead, which makes the server send 100 Continue itself.
			body.peek()
		}

		next.ServeHTTP(w, r)
		if !source.Complete() {
			lingerOnClose(inner)
		}
	})
}

// lingerOnClose makes net/http wait briefly before it closes the connection of w.
//
// Closing a connection with an unread upload resets it, and the sender can lose the response. net/http has no API
// for the wait, but does wait after a body has exceeded an [http.MaxBytesReader]. So this function reads one byte
// through such a reader with a limit of 0.
func lingerOnClose(w http.ResponseWriter) {
	_, _ = io.ReadAll(http.MaxBytesReader(w, io.NopCloser(strings.NewReader("x")), 0))
}

// innermost unwraps w as far as its middleware allows.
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
