package httproute

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/http/httputil"
	"net/textproto"
	"net/url"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// forwardedHeader marks a forwarded request with a nonce, which a rejection repeats. Handlers never
	// see it, so none of their responses can pass for a rejection and cause a replay.
	forwardedHeader = "Leasenode-Forwarded"
	// maxBufferedBytes limits the bodies that are kept for another attempt. Other bodies are streamed
	// once the owner has sent 100 Continue, which costs a round trip.
	maxBufferedBytes = 64 << 10
)

var (
	errNotOwner      = errors.New("the replica is not serving the key")
	errOwnerReplaced = errors.New("the owner lost the key without responding")
	errMaybeExecuted = errors.New("the request may have been executed")
)

func newTransport(base *http.Transport) *http.Transport {
	t := cmp.Or(base, &http.Transport{}).Clone()
	if t.TLSClientConfig != nil && slices.Contains(t.TLSClientConfig.NextProtos, "h2") {
		t.ForceAttemptHTTP2 = true // a clone of the zero Transport offers HTTP/2, but would not speak it
	}
	if t.DialContext == nil {
		t.DialContext = (&net.Dialer{Timeout: 2 * time.Second}).DialContext
	}
	t.TLSHandshakeTimeout = cmp.Or(t.TLSHandshakeTimeout, 5*time.Second)
	t.ResponseHeaderTimeout = cmp.Or(t.ResponseHeaderTimeout, time.Minute)
	t.ExpectContinueTimeout = cmp.Or(t.ExpectContinueTimeout, 10*time.Second)
	t.IdleConnTimeout = cmp.Or(t.IdleConnTimeout, 2*time.Second)
	t.MaxIdleConnsPerHost = cmp.Or(t.MaxIdleConnsPerHost, 128)
	t.DisableCompression = true // the client negotiates that
	return t
}

// rejectForwarded tells the forwarding replica that r was not executed.
func rejectForwarded(w http.ResponseWriter, r *http.Request) {
	if isBuffered(r) { // closing a connection with unread data resets it, which can lose the response
		_, _ = io.Copy(io.Discard, r.Body)
	}
	w.Header().Set(forwardedHeader, r.Header.Get(forwardedHeader))
	w.WriteHeader(http.StatusMisdirectedRequest)
}

// acceptForwarded returns r as the handler sees it.
func acceptForwarded(w http.ResponseWriter, r *http.Request) *http.Request {
	if r.Header.Get("Expect") != "" { // otherwise, a handler that writes first never gets the body
		innermost(w).WriteHeader(http.StatusContinue)
	}
	r = r.Clone(r.Context())
	r.Header.Del(forwardedHeader)
	r.Header.Del("Expect")
	return r
}

// innermost bypasses wrappers, which often take an informational status for the final one.
func innermost(w http.ResponseWriter) http.ResponseWriter {
	if wrapper, ok := w.(interface{ Unwrap() http.ResponseWriter }); ok {
		return innermost(wrapper.Unwrap())
	}
	return w
}

func isBuffered(r *http.Request) bool {
	return r.ContentLength > 0 && r.ContentLength <= maxBufferedBytes
}

// forwarder makes the attempts to forward one request.
type forwarder struct {
	transport *http.Transport
	in        *http.Request
	buffered  []byte
	consumed  bool // a failed attempt has read from a body that is not buffered
}

func newForwarder(transport *http.Transport, r *http.Request) (*forwarder, error) {
	f := &forwarder{transport: transport, in: r}
	if isBuffered(r) {
		var err error
		if f.buffered, err = io.ReadAll(io.LimitReader(r.Body, r.ContentLength+1)); err != nil {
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

// forward relays the response of owner, or returns an error. Unless that is errMaybeExecuted, the
// request was not executed. It runs replaced until the response begins, and gives up if that returns true.
func (f *forwarder) forward(w http.ResponseWriter, owner *url.URL, replaced func(context.Context) bool) (err error) {
	ctx, abandon := context.WithCancelCause(f.in.Context())
	waiting, stopWaiting := context.WithCancel(ctx)
	var watcher sync.WaitGroup
	defer watcher.Wait()
	defer abandon(nil)
	watcher.Go(func() {
		if replaced(waiting) {
			abandon(errOwnerReplaced)
		}
	})
	a := &attempt{forwarder: f, owner: owner, header: w.Header()}
	proxy := httputil.ReverseProxy{
		Rewrite: a.rewrite, Transport: a,
		ModifyResponse: func(*http.Response) error { stopWaiting(); return nil },
		ErrorHandler:   func(_ http.ResponseWriter, _ *http.Request, failure error) { err = failure },
	}
	proxy.ServeHTTP(w, f.in.WithContext(ctx))
	f.consumed = a.stream.detach()
	if err != nil && a.connected.Load() && !errors.Is(err, errNotOwner) {
		return fmt.Errorf("%w: %w", errMaybeExecuted, err)
	}
	return err
}

// attempt sends a request at most once.
type attempt struct {
	*forwarder
	owner     *url.URL
	header    http.Header // of the response to the client
	stream    streamedBody
	connected atomic.Bool
}

// rewrite restores what the client sent, since the owner applies all middleware again, such as
// http.StripPrefix.
func (a *attempt) rewrite(p *httputil.ProxyRequest) {
	if original, err := url.ParseRequestURI(p.In.RequestURI); err == nil {
		p.Out.URL = original
	}
	p.Out.URL.Scheme, p.Out.URL.Host = a.owner.Scheme, a.owner.Host
	p.Out.Header["X-Forwarded-For"] = p.In.Header["X-Forwarded-For"]
	p.SetXForwarded()
	for _, name := range []string{"Forwarded", "X-Forwarded-Host", "X-Forwarded-Proto"} {
		p.Out.Header[name] = p.In.Header[name]
	}
	p.Out.Trailer = p.In.Trailer // filled in at the end of the body
	p.Out.Header.Set(forwardedHeader, rand.Text())
	a.setBody(p.Out)
}

// setBody gives every request a body that cannot be rewound. Otherwise the transport replays
// requests that it considers idempotent when a reused connection fails.
func (a *attempt) setBody(out *http.Request) {
	out.Header.Del("Expect")
	out.Body, out.GetBody = io.NopCloser(bytes.NewReader(a.buffered)), nil
	switch {
	case out.ContentLength == 0:
		out.TransferEncoding = []string{"identity"} // instead of chunked
	case a.buffered == nil:
		a.stream.source = a.in.Body
		out.Body = io.NopCloser(&a.stream)
		out.Header.Set("Expect", "100-continue")
	}
}

// RoundTrip implements [http.RoundTripper].
func (a *attempt) RoundTrip(r *http.Request) (*http.Response, error) {
	trace := httptrace.ContextClientTrace(r.Context()) // the proxy's, for this attempt
	relay := trace.Got1xxResponse
	trace.Got1xxResponse = func(code int, header textproto.MIMEHeader) error {
		if code == http.StatusContinue { // for this hop only
			return nil
		}
		return relay(code, header)
	}
	ctx := httptrace.WithClientTrace(r.Context(), &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { a.connected.Store(true) }})
	response, err := a.transport.RoundTrip(r.WithContext(ctx))
	if err != nil {
		return nil, err
	}
	if response.StatusCode == http.StatusMisdirectedRequest && response.Header.Get(forwardedHeader) == r.Header.Get(forwardedHeader) {
		_ = response.Body.Close()
		return nil, errNotOwner
	}
	for name := range response.Header { // outer middleware has set its headers on both replicas
		delete(a.header, name)
	}
	return response, nil
}

// streamedBody lends a request body to the transport, which may read even after RoundTrip returns.
type streamedBody struct {
	source io.Reader
	first  sync.Once // a Read or detach
	read   bool
	ended  atomic.Bool
}

func (b *streamedBody) Read(p []byte) (int, error) {
	b.first.Do(func() { b.read = true })
	if b.ended.Load() {
		return 0, http.ErrBodyReadAfterClose
	}
	return b.source.Read(p)
}

// detach makes further reads fail, and reports whether there has been one.
func (b *streamedBody) detach() bool {
	b.ended.Store(true)
	b.first.Do(func() {})
	return b.read
}
