package proxy

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/internal/base/httponce"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/proxy/internal/core"
)

// hop is where the forwarder sends a request: a [relay] leads to the owner's proxy, and an [exchange] to the
// application.
type hop interface {
	// rewrite addresses the outgoing request.
	rewrite(*httputil.ProxyRequest)
	// RoundTrip sends it at most once, and may change it. It uses the hop's own context, because that of the request
	// would pass informational (1xx) responses to the client, around the gate.
	http.RoundTripper
}

// forward sends req over a hop, and copies the response to the client until ctx ends. If the response fails after it
// has begun, forward panics with [http.ErrAbortHandler]. Any error other than [httponce.ErrMaybeExecuted] means that
// the request was not executed.
func (p *proxy) forward(ctx context.Context, req *request, to hop) (err error) {
	req.inviteBody()
	upload := &httponce.Body{Source: &req.body}
	defer func() { req.bodyConsumed = upload.Detach() }()
	var response *http.Response
	reverse := httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) {
			restoreRequest(r.Out, req)
			to.rewrite(r)
		},
		Transport: to,
		ModifyResponse: func(r *http.Response) error {
			response = r
			if acceptsKey(req.in, r) {
				req.account.accepted.Store(true)
			}
			return nil
		},
		ErrorHandler: func(_ http.ResponseWriter, _ *http.Request, cause error) { err = cause },
		ErrorLog:     p.server.ErrorLog,
		BufferPool:   &p.buffers,
	}
	req.forwarding = ctx
	req.Header()["Content-Type"] = nil // keeps net/http from guessing one
	in := req.in.WithContext(ctx)
	in.Body = upload // ReverseProxy closes it, and the client's own body would then wait for the rest of the upload
	reverse.ServeHTTP(req, in)

	switch {
	case req.hijacked:
		return nil
	case err != nil && response != nil: // an upgrade has failed
		_ = response.Body.Close()
		return fmt.Errorf("%w: %w", httponce.ErrMaybeExecuted, err)
	default:
		return err
	}
}

// restoreRequest undoes what ReverseProxy has changed in out, so that the application sees the client's request, and
// the same one through any replica.
func restoreRequest(out *http.Request, req *request) {
	in := req.in
	out.URL.RawQuery = in.URL.RawQuery
	httponce.KeepRawPath(out.URL)
	for _, name := range [...]string{"Forwarded", "X-Forwarded-For", "X-Forwarded-Host", "X-Forwarded-Proto"} {
		if values, ok := in.Header[name]; ok {
			out.Header[name] = values
		}
	}
	if client, _, err := net.SplitHostPort(in.RemoteAddr); err == nil && !req.fromPeer {
		clients := append(slices.Clip(in.Header["X-Forwarded-For"]), client)
		out.Header.Set("X-Forwarded-For", strings.Join(clients, ", "))
	}

	out.Header.Del("Expect")
	out.Trailer = nil
	if req.buffered != nil {
		out.GetBody = func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(req.buffered)), nil }
		out.Body, _ = out.GetBody()
	}
}

// buffers implements [httputil.BufferPool].
type buffers struct{ pool sync.Pool }

type buffer = [32 << 10]byte

func (b *buffers) Get() []byte {
	if pooled, ok := b.pool.Get().(*buffer); ok {
		return pooled[:]
	}
	return new(buffer)[:]
}

func (b *buffers) Put(p []byte) { b.pool.Put((*buffer)(p)) }

const (
	// peerSilence is how long a former owner may be silent if it is still a peer. It has then handed the key over, and
	// its response may be on the way.
	peerSilence = 5 * time.Second
	// lostHostSilence applies if it is no longer a peer, or is unreachable.
	lostHostSilence = time.Second
	// minOwnerCheck is the shortest time between two checks of a relay's owner. They use the replica's cache.
	minOwnerCheck = 200 * time.Millisecond
)

var errOwnerLost = errors.New("the owner lost the key or became unreachable without responding")

// relay is the hop to the proxy that owns a request's key, for one attempt.
type relay struct {
	proxy     *proxy
	request   *request
	owner     *url.URL
	ownerName string
	ctx       context.Context
	cancel    context.CancelCauseFunc

	upgraded atomic.Bool
	// waitingSince is when the current read from the owner began, or [core.Never] while a write to the client runs.
	waitingSince atomic.Int64
}

// relay forwards req to owner.
func (p *proxy) relay(req *request, owner *url.URL, ownerName string) error {
	r := &relay{proxy: p, request: req, owner: owner, ownerName: ownerName}
	r.ctx, r.cancel = context.WithCancelCause(req.in.Context())
	r.waitingSince.Store(int64(p.now()))
	allowed := p.relaying
	if isUpgrade(req.in) { // it never ends, so a shutdown does not wait for it
		allowed = p.routing
	}
	unbind := context.AfterFunc(allowed, func() { r.cancel(ondemand.ErrStopping) })
	defer unbind()

	var watching sync.WaitGroup
	defer watching.Wait()
	defer r.cancel(nil)
	watching.Go(r.watchOwner)
	return p.forward(r.ctx, req, r)
}

func (r *relay) rewrite(pr *httputil.ProxyRequest) {
	out := pr.Out
	out.URL.Scheme = r.owner.Scheme
	out.URL.Host = r.owner.Host
	out.Header.Set(forwardedHeader, sign(r.request.key, r.ownerName)+" "+r.request.key)
	if r.proxy.AccessLog != nil {
		out.Header[timingHeader] = []string{"?1"}
	}
	if r.request.isStreamed() {
		// The body can be sent only once, so withhold it until the receiver has accepted the request.
		out.Header.Set("Expect", "100-continue")
		out.ProtoMajor, out.ProtoMinor = 1, 1 // the transport ignores Expect in HTTP/1.0
	}
	if out.ContentLength < 0 {
		out.TransferEncoding = []string{"chunked"} // or the transport may read ahead, to see if there is a body
	}
}

func (r *relay) RoundTrip(out *http.Request) (*http.Response, error) {
	began := r.proxy.now()
	response, err := r.proxy.peers.Send(r.ctx, out)
	r.waitingSince.Store(int64(core.Never))
	if errors.Is(err, httponce.ErrMaybeExecuted) || (err == nil && !isRejection(response)) {
		r.request.access.owner = r.owner.Host
		r.request.access.takeReport(response, r.proxy.now()-began)
	}
	switch {
	case err != nil:
		return nil, err
	case isRejection(response):
		_ = response.Body.Close()
		r.request.ownerHint = strings.TrimSpace(strings.TrimPrefix(response.Header.Get(forwardedHeader), rejected))
		return nil, errNotOwner
	case response.StatusCode == http.StatusSwitchingProtocols:
		r.upgraded.Store(true)
		if socket, ok := response.Body.(io.ReadWriteCloser); ok {
			response.Body = relayedSocket{relayedBody{socket, r}, socket}
		}
	default:
		response.Body = relayedBody{response.Body, r}
	}
	return response, nil
}

// relayedBody records how long a relay waits for the owner, and paces the response.
type relayedBody struct {
	io.ReadCloser
	relay *relay
}

func (b relayedBody) Read(p []byte) (int, error) {
	began := b.relay.proxy.now()
	b.relay.waitingSince.Store(int64(began))
	n, err := b.ReadCloser.Read(p)
	b.relay.waitingSince.Store(int64(core.Never))
	b.relay.request.access.addRead(b.relay.proxy.now() - began)
	b.relay.request.pacing.awaitCopy(n)
	return n, err
}

// relayedSocket is the relayedBody of a WebSocket, which carries both directions.
type relayedSocket struct {
	relayedBody
	io.Writer
}

// watchOwner cuts the relay if the owner falls silent, and has lost the key or is unreachable. A fixed timeout could not
// tell a slow application from a lost host, but the lease and the probes can.
func (r *relay) watchOwner() {
	p := r.proxy
	r.awaitLossOfOwner()
	lostAt := p.now()
	for r.ctx.Err() == nil && wakeup.Sleep(r.ctx, minOwnerCheck) {
		silence := p.now() - time.Duration(r.waitingSince.Load())
		peerIsSilent := min(silence, p.now()-lostAt) >= peerSilence
		unreachableFor, isPeer := p.health.probes.unreachableFor(r.ownerName, p.now())
		hostIsLost := silence >= lostHostSilence && (!isPeer || unreachableFor >= peerSilence)
		if r.upgraded.Load() || peerIsSilent || hostIsLost {
			r.cancel(errOwnerLost)
		}
	}
}

// awaitLossOfOwner returns when the key has another owner, the owner is out of reach, or the relay has ended.
func (r *relay) awaitLossOfOwner() {
	for delay := minOwnerCheck; wakeup.Sleep(r.ctx, delay); delay = min(delay+delay/20, ondemand.MaxAddressAge) {
		if r.isOwnerOutOfReach() || r.isOwnerReplaced() {
			return
		}
	}
}

// isOwnerOutOfReach waits for an unreachable owner as long as a new request would.
func (r *relay) isOwnerOutOfReach() bool {
	p := r.proxy
	unreachableFor, _ := p.health.probes.unreachableFor(r.ownerName, p.now())
	if p.health.current.Load().connected.Err() != nil {
		return unreachableFor >= peerSilence
	}
	return unreachableFor >= p.routeTimeout()
}

func (r *relay) isOwnerReplaced() bool {
	p := r.proxy
	ctx, cancel := context.WithTimeout(r.ctx, time.Second) // the lookup continues
	defer cancel()
	route, err := p.current.Load().replica.Resolve(ctx, p.leaseKey(r.request.key))
	if err != nil {
		return false
	}
	route.Done()
	return route.Address != r.owner.String()
}
