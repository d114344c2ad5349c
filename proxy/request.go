package proxy

import (
	"errors"
	"io"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/internal/base/hop"
	"github.com/leasenode/leasenode/proxy/internal/core"
)

// trackedRequest wraps the response and the body of a request, and records when they wait for the client. Once per
// second, [requestTracker] uses that to disconnect the clients that are too slow, such as one that has stopped reading.
type trackedRequest struct {
	http.ResponseWriter
	body  clientBody
	meter clientMeter

	key           string // for the log; empty if the request has none
	origin        origin
	requestsAhead int // how many were in progress when this one arrived; [proxy.route] limits that

	// sentAt is when the request was sent to this proxy's application, or [core.Never] before that. From then on, the
	// application may be waiting for a slow client, which must not be mistaken for a hang.
	sentAt           atomic.Int64
	responseComplete bool        // the whole response has been written
	timedOut         atomic.Bool // it has exceeded --client-timeout
}

// origin says who has sent a request.
type origin uint8

const (
	fromClient         origin = iota
	fromUnverifiedPeer        // it claims to be another proxy
	fromPeer                  // it has proved that claim
)

func (req *trackedRequest) forwarded() bool { return req.origin != fromClient }

// newTrackedRequest returns the replacements for w and r.
func newTrackedRequest(w http.ResponseWriter, r *http.Request) (*trackedRequest, *http.Request) {
	req := &trackedRequest{ResponseWriter: w}
	req.noteSent(core.Never)
	if r.ContentLength != 0 {
		req.body.source = r.Body
		req.body.meter = &req.meter
		r = new(*r) // a copy, because net/http inspects the body of the original
		r.Body = &req.body
	}
	return req, r
}

// requestOf returns the request that w wraps.
func requestOf(w http.ResponseWriter) *trackedRequest {
	if req, ok := w.(*trackedRequest); ok {
		return req
	}
	return requestOf(w.(interface{ Unwrap() http.ResponseWriter }).Unwrap())
}

// identify records who has sent r, and whether it may be a gRPC stream. owner is this replica's owner name.
func (req *trackedRequest) identify(r *http.Request, owner string) {
	req.origin = originOf(r, owner)

	// The client of a stream is not slow just because it pauses between messages.
	canStream := r.ProtoMajor == 2 || req.origin == fromPeer // proxies forward gRPC to each other in HTTP/1.1
	unknownLength := r.ContentLength < 0
	req.body.mayIdle = canStream && unknownLength && isGRPC(r.Header)
}

// originOf returns who has sent r to the replica with that owner name.
//
// A proxy that forwards a request adds a header, the "marker". It signs that with the receiver's owner name, which it
// has read from the key's lease. Ordinary clients cannot read leases, so they cannot forge the marker.
func originOf(r *http.Request, owner string) origin {
	marker, hasMarker := hop.Read(r)
	switch {
	case !hasMarker:
		return fromClient
	case marker.IsFor(owner):
		return fromPeer
	default:
		return fromUnverifiedPeer
	}
}

func (req *trackedRequest) noteSent(at time.Duration) { req.sentAt.Store(int64(at)) }

// timeOut makes the blocked read or write fail.
func (req *trackedRequest) timeOut() {
	req.timedOut.Store(true)
	// The deadline is slightly in the future. With one in the past, net/http's HTTP/2 server would abort the stream
	// synchronously, which could block the caller.
	req.setDeadline(time.Now().Add(time.Millisecond))
}

// needsOnlyFlush reports whether a flush would finish the request.
//
// Otherwise, net/http has more to do after the handler returns: it ends the response, and discards the unread part of
// the request. The tracker no longer watches the request then, so the caller must set a deadline against slow clients.
func (req *trackedRequest) needsOnlyFlush(r *http.Request) bool {
	// An HTTP/1 response with a Content-Length needs no final chunk or frame after its body.
	endsWithBody := r.ProtoMajor == 1 && r.Header["Upgrade"] == nil && req.Header()["Content-Length"] != nil
	return req.responseComplete && endsWithBody && !req.hasUnreadBody()
}

func (req *trackedRequest) hasUnreadBody() bool {
	return req.body.source != nil && !req.body.fullyRead.Load()
}

// setDeadline limits the writes of the response, and the reads of what remains of the request.
func (req *trackedRequest) setDeadline(t time.Time) {
	controller := http.NewResponseController(req.ResponseWriter)
	_ = controller.SetWriteDeadline(t) // it fails only if the connection is closed
	if req.hasUnreadBody() {
		_ = controller.SetReadDeadline(t)
	}
}

func (req *trackedRequest) Write(p []byte) (int, error) {
	req.meter.beginWait()
	defer req.meter.endWait()
	n, err := req.ResponseWriter.Write(p)
	req.meter.addBytes(n)
	return n, err
}

func (req *trackedRequest) FlushError() error {
	req.meter.beginWait()
	defer req.meter.endWait()
	return http.NewResponseController(req.ResponseWriter).Flush()
}

func (req *trackedRequest) Unwrap() http.ResponseWriter { return req.ResponseWriter }

// clientBody wraps the body of a request, and records the progress of the upload.
type clientBody struct {
	source    io.Reader
	meter     *clientMeter
	mayIdle   bool        // it is a gRPC stream, whose pauses are for the application to limit
	fullyRead atomic.Bool // it has been read to its end
}

func (b *clientBody) Read(p []byte) (int, error) {
	if !b.mayIdle {
		b.meter.beginWait()
		defer b.meter.endWait()
	}
	n, err := b.source.Read(p)
	b.meter.addBytes(n)
	if errors.Is(err, io.EOF) {
		b.fullyRead.Store(true)
	}
	return n, err
}

// Close does nothing, and net/http closes the source after the handler has returned. Closing it here would wait for
// the rest of the upload, and the request's key could not move meanwhile.
func (b *clientBody) Close() error { return nil }
