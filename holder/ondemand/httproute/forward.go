package httproute

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/leasenode/leasenode/internal/base/hop"
	"github.com/leasenode/leasenode/internal/base/httponce"
	"github.com/leasenode/leasenode/lease"
)

// This file builds the request that a replica sends to the owner of a key. relay.go sends it.
//
// The supposed owner may have just given up the key. It then rejects the request, which must go to the next owner
// with its body intact. So a small body is kept in memory. A large body, or one of unknown length, is sent with
// "Expect: 100-continue", and is not read from the client until the owner has accepted the request. That costs a round
// trip.

// maxBufferedBytes limits the bodies that are kept in memory.
const maxBufferedBytes = 64 << 10

var (
	errNotOwner    = errors.New("the replica is not serving the key")
	errKeyMismatch = errors.New("the replica computes another key for the request; " +
		"give each deployment its own ondemand.Config.Service, and its replicas the same key function")
	errOwnerReplaced = errors.New("the owner lost the key without responding")
)

// isBuffered reports whether the body of r is kept in memory. It is never kept if the client itself waits for
// 100 Continue, because the owner's handler must decide whether to ask for the body.
func isBuffered(r *http.Request) bool {
	return r.ContentLength > 0 && r.ContentLength <= maxBufferedBytes && r.Header.Get("Expect") == ""
}

// forwarder keeps an incoming request between the attempts to forward it to the owner of its key, and
// builds the outgoing request for each attempt.
//
// The incoming request normally comes from a client. But in a "nested call", the application has built it: the handler
// of key acme creates a request for key globex, and passes it directly to the router's ServeHTTP.
type forwarder struct {
	in        *http.Request
	key       string
	ownerName string // of the owner that gets the current attempt
	// outerRequest is the client's request, for acme, if this is a nested call. Otherwise it is nil.
	outerRequest *http.Request
	buffered     []byte // the body, if it is small enough to keep
	consumed     bool   // a failed attempt has read from a body that is not buffered
}

func newForwarder(r *http.Request, key string) (*forwarder, error) {
	if err := lease.ValidateKey(key); err != nil {
		return nil, err
	}
	f := &forwarder{in: r, key: key}
	f.outerRequest, _ = r.Context().Value(callerKey{}).(*http.Request)
	if isBuffered(r) {
		var err error
		f.buffered, err = io.ReadAll(io.LimitReader(r.Body, r.ContentLength+1)) // one more byte reveals a longer body
		if err != nil {
			return nil, fmt.Errorf("read the request body: %w", err)
		}
		if int64(len(f.buffered)) != r.ContentLength {
			return nil, errors.New("the request body does not match its Content-Length; decode it after routing")
		}
	}
	return f, nil
}

// request returns the incoming request with its body unread.
func (f *forwarder) request() *http.Request {
	if f.buffered == nil {
		return f.in
	}
	r := *f.in
	r.Body = io.NopCloser(bytes.NewReader(f.buffered))
	return &r
}

// outgoing returns the request for one attempt, without its body.
func (f *forwarder) outgoing(owner *url.URL) *http.Request {
	in := f.in
	out := &http.Request{
		Method:        in.Method,
		URL:           f.target(),
		Host:          cmp.Or(in.Host, owner.Host),
		Header:        f.header(),
		ProtoMajor:    f.httpVersion(),
		ProtoMinor:    1, // the transport ignores Expect in HTTP/1.0
		ContentLength: f.contentLength(),
		Trailer:       in.Trailer, // filled in at the end of the body
	}
	out.URL.Scheme = owner.Scheme
	out.URL.Host = owner.Host
	// This header tells the receiver that the request was forwarded, so that it does not forward it again.
	hop.Mark(out, hop.Destination{Key: f.key, Address: owner.String(), Owner: f.ownerName})
	if in.Method == http.MethodHead {
		// The response to HEAD is complete after its header, but a handler that streams keeps running until its
		// connection closes. That would block the next request on the connection, so use one that is not reused.
		out.Close = true
	}

	if out.ContentLength < 0 || len(in.Trailer) > 0 {
		out.TransferEncoding = []string{"chunked"}
	}
	return out
}

// httpVersion returns the major version of HTTP for [httponce.Transport] to use, which is normally the client's.
func (f *forwarder) httpVersion() int {
	if f.in.Method == http.MethodHead { // it needs a connection of its own, but HTTP/2 shares connections
		return 1
	}
	return max(1, f.in.ProtoMajor) // a request that the application has built may have 0
}

// contentLength returns the length of the body, or -1 if that is unknown.
func (f *forwarder) contentLength() int64 {
	hasBody := f.in.Body != nil && f.in.Body != http.NoBody
	if f.isFromNewRequest() && f.in.ContentLength == 0 && hasBody {
		return -1 // for http.NewRequest, 0 can mean unknown
	}
	return f.in.ContentLength
}

// target returns the URL as the client sent it. Middleware such as http.StripPrefix may have turned /api/acme into
// /acme here. The owner runs the same middleware, so it must get /api/acme again.
func (f *forwarder) target() *url.URL {
	if u, fromClient := f.clientURL(); fromClient {
		return u
	}
	return f.nestedTarget()
}

// clientURL returns the URL that the server has received from the client. There is none if the application has built
// the request, either with http.NewRequest or by cloning the outer request.
func (f *forwarder) clientURL() (u *url.URL, fromClient bool) {
	// A clone has the RequestURI of the outer request, even if the application has changed its URL.
	isClone := f.outerRequest != nil && f.outerRequest.RequestURI == f.in.RequestURI
	if f.isFromNewRequest() || isClone {
		return nil, false
	}
	u, err := url.ParseRequestURI(f.in.RequestURI)
	if err != nil {
		return nil, false
	}
	httponce.KeepRawPath(u)
	return u, true
}

// isFromNewRequest reports whether the request comes from http.NewRequest. Only a server sets RequestURI.
func (f *forwarder) isFromNewRequest() bool { return f.in.RequestURI == "" }

// nestedTarget returns the URL that a client would have sent for a request that the application has built:
//
//	the client has sent            /api/acme
//	the handler of acme has seen   /acme        so middleware has stripped /api
//	that handler requests          /globex
//	the owner of globex must get   /api/globex
func (f *forwarder) nestedTarget() *url.URL {
	u := new(*f.in.URL)
	if prefix := f.strippedPrefix(); prefix != "" {
		escaped := u.EscapedPath()
		u.Path = prefix + u.Path
		u.RawPath = prefix + escaped
	}
	return u
}

// strippedPrefix returns what middleware has removed from the path of the outer request.
func (f *forwarder) strippedPrefix() string {
	if f.outerRequest == nil {
		return ""
	}
	sent, err := url.ParseRequestURI(f.outerRequest.RequestURI)
	if err != nil || !strings.HasSuffix(sent.Path, f.outerRequest.URL.Path) {
		return ""
	}
	return strings.TrimSuffix(sent.Path, f.outerRequest.URL.Path)
}

// header returns the outgoing header. An ordinary proxy would drop hop-by-hop headers such as Te. Most are kept
// here, because the handler must see the same request whichever replica the client has reached.
func (f *forwarder) header() http.Header {
	h := http.Header{"User-Agent": {""}} // suppresses the default
	maps.Copy(h, f.in.Header)
	if h.Get("Upgrade") == "" {
		h.Del("Connection")
	}
	if client, _, err := net.SplitHostPort(f.in.RemoteAddr); err == nil {
		clients := append(slices.Clip(h["X-Forwarded-For"]), client)
		h.Set("X-Forwarded-For", strings.Join(clients, ", "))
	}
	// continueHeader tells the owner that a replica has added Expect, so a client must not be able to set it.
	h.Del(continueHeader)
	return h
}
