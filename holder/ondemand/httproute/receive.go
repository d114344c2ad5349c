package httproute

import (
	"io"
	"net/http"

	"github.com/leasenode/leasenode/internal/base/hop"
)

// This file receives the requests that other replicas forward to this one, which they take for the key's owner.
//
// A forwarded request has a "marker": a header that names the key and the intended owner, with a random nonce (see
// package hop). If this replica is not serving the key, it "rejects" the request, with a 421 response that repeats
// the marker. The sender then knows that the request has not run, and can send it elsewhere.
//
// To send it again, the sender must still have the body. It keeps a small body in memory. It withholds a large or
// streamed body, with "Expect: 100-continue", until this replica accepts the request by sending 100 Continue.

const (
	// mismatchHeader marks a rejection by a replica that computes another key than the sender.
	mismatchHeader = "Leasenode-Key-Mismatch"
	// continueHeader says that the Expect header is from the forwarding replica, not from the client.
	continueHeader = "Leasenode-Continue"
)

// origin is where a request comes from, according to its marker.
type origin int

const (
	fromClient         origin = iota
	fromPeer                  // another replica has forwarded it
	fromMismatchedPeer        // the same, but that replica computes another key for it
)

// readMarker returns the marker of r, and where r comes from. key is the key that this replica has found in r, which
// should equal the key in the marker.
func (rt *Router[T]) readMarker(r *http.Request, key string) (hop.Marker, origin) {
	marker, ok := hop.Read(r)
	switch {
	case !ok:
		return marker, fromClient
	case marker.Key == key:
		return marker, fromPeer
	case rt.isLeftover(marker):
		return marker, fromClient
	default:
		return marker, fromMismatchedPeer
	}
}

// isLeftover reports whether marker was copied from another request. Suppose that the application serves a forwarded
// request for acme, and copies all its headers into a request of its own for globex. That request carries acme's
// marker, but has not been forwarded.
func (rt *Router[T]) isLeftover(marker hop.Marker) bool {
	// The original request is either still being served here, or was addressed to another replica.
	_, originalIsHere := rt.receiving.Load(marker.Nonce)
	originalIsAtPeer := marker.Address != rt.replica.Address() && rt.replica.IsPeer(marker.Address)
	return originalIsHere || originalIsAtPeer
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
		next = sendContinue(next)
	}
	rt.serveLocal(w, withoutMarker(r), route, next)
}

// reject tells the forwarding replica that r was not executed, by repeating its marker.
func reject(w http.ResponseWriter, r *http.Request) {
	// First deal with the unread body.
	switch {
	case r.ProtoMajor > 1:
		// It does not affect an HTTP/2 connection.
	case isBuffered(r):
		// The sender has sent a small body along. Read it, because closing a connection with unread data resets the
		// connection, which can lose the response.
		_, _ = io.Copy(io.Discard, r.Body)
	case r.ContentLength != 0:
		// The sender is waiting for 100 Continue. Make sure that it does not send the body after all.
		w.Header().Set("Connection", "close")
	}
	w.Header().Set(hop.Header, r.Header.Get(hop.Header))
	w.WriteHeader(http.StatusMisdirectedRequest)
}
