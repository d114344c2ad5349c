package proxy

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/internal/base/connlimit"
	"github.com/leasenode/leasenode/proxy/internal/app"
	"github.com/leasenode/leasenode/proxy/internal/core"
	"github.com/leasenode/leasenode/proxy/internal/pace"
)

// maxBufferedBytes limits the bodies that are read before their request is routed.
const maxBufferedBytes = 64 << 10

// dismissTimeout is how long the proxy waits for the body of a request that it has not admitted, in order to keep the
// connection open. It allows for a lost packet.
const dismissTimeout = 2 * time.Second

// request is an incoming request, and the only wrapper of its ResponseWriter. It measures how long the client makes it
// wait, for the [requestTracker], and ensures that a response that was cut never looks complete.
type request struct {
	http.ResponseWriter
	in      *http.Request
	conn    *clientConn
	meter   clientMeter
	account *account // of its key; set by [admission.enter]
	access  access

	key         string // as the cluster and the log name it, which may be a hash; empty if the request has none
	originalKey string // as the client has sent it; it may be a secret, so it is only for the application
	fromPeer    bool   // its forwardedHeader is verified
	ownerHint   string // what the owner's start was waiting for when it last rejected the request

	headerBytes int
	place       core.Place // zero if it has none; once it is admitted, admission.mu guards this
	pacing      pacing
	admitted    bool // it is valid, and was not shed

	body         clientBody
	buffered     []byte // the whole body, unless it is streamed
	bodyConsumed bool   // a hop has read from a streamed body, so no other can be tried

	forwarding context.Context // of the current hop; its end closes a hijacked connection
	hijacked   bool
	complete   bool // the whole response has been written

	// sentAt is when the request was sent to this proxy's application, or [core.Never] before that. From then on, the
	// application may be waiting for a slow client, which must not be mistaken for a hang.
	sentAt   atomic.Int64
	timedOut atomic.Bool // it has exceeded --client-timeout
}

// newRequest returns the wrapper of w. The caller must call [proxy.finishRequest].
func newRequest(w http.ResponseWriter, r *http.Request) *request {
	req := &request{ResponseWriter: w, in: r, conn: r.Context().Value(connKey{}).(*clientConn)}
	req.headerBytes = headerBytes(r)
	req.noteSent(core.Never)
	req.body.source = r.Body
	req.body.meter = &req.meter
	req.body.fullyRead.Store(r.ContentLength == 0)
	if conn := req.unframedConn(); conn != nil {
		_ = conn.SetLinger(resetOnClose) // now, so that it applies even if this process is killed
	}
	return req
}

func (req *request) noteSent(at time.Duration) { req.sentAt.Store(int64(at)) }

func (req *request) isStreamed() bool {
	return req.in.ContentLength < 0 || req.in.ContentLength > maxBufferedBytes
}

// prepareBody reads a small body into memory, so that it can be sent again, and a slow client occupies no tenant.
func (req *request) prepareBody() error {
	r := req.in
	canStream := r.ProtoMajor == 2 || req.fromPeer // proxies forward gRPC to each other in HTTP/1.1
	req.body.mayIdle = canStream && r.ContentLength < 0 && app.IsGRPC(r.Header)
	if r.ContentLength == 0 || req.isStreamed() {
		return nil
	}
	body, err := io.ReadAll(&req.body) // allocates only for what the client really sends
	if err != nil {
		return fmt.Errorf("%w: %w", errBadBody, err)
	}
	req.buffered = body
	return nil
}

// isUploading reports whether the rest of a streamed body is still to come, on an HTTP/1 connection.
func (req *request) isUploading() bool {
	return req.in.ProtoMajor == 1 && req.isStreamed() && !req.body.fullyRead.Load()
}

func (req *request) WriteHeader(status int) {
	req.access.status = status
	req.access.report(req.Header())
	if req.isUploading() {
		// net/http would discard the upload when the response begins. Nobody may ever read it, so the connection must
		// be closed afterward, but not so soon that a reset loses the response. net/http has no API for that, but does
		// it once a body has exceeded an [http.MaxBytesReader].
		_ = req.controller().EnableFullDuplex()
		_, _ = io.ReadAll(http.MaxBytesReader(req.ResponseWriter, io.NopCloser(strings.NewReader("x")), 0))
	}
	req.ResponseWriter.WriteHeader(status)
}

func (req *request) Write(p []byte) (int, error) {
	req.meter.beginWait()
	defer req.meter.endWait()
	n, err := req.ResponseWriter.Write(p)
	req.meter.addBytes(n)
	req.access.bytes.Add(int64(n))
	return n, err
}

func (req *request) FlushError() error {
	req.meter.beginWait()
	defer req.meter.endWait()
	return req.controller().Flush()
}

// Hijack takes over the connection for a WebSocket, until the current hop ends.
func (req *request) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	conn, buffer, err := req.controller().Hijack()
	if err != nil {
		return nil, nil, err
	}
	req.hijacked = true
	req.access.status = http.StatusSwitchingProtocols
	req.access.report(req.Header())
	context.AfterFunc(req.forwarding, func() { _ = conn.Close() })
	return hijackedConn{conn, buffer.Reader, &req.access.bytes}, buffer, nil
}

// hijackedConn keeps what the client has sent ahead of the upgrade. It has no CloseWrite, so the end of either
// direction ends both.
type hijackedConn struct {
	net.Conn
	reader  io.Reader
	written *atomic.Int64
}

func (c hijackedConn) Read(p []byte) (int, error) { return c.reader.Read(p) }

func (c hijackedConn) Write(p []byte) (int, error) {
	n, err := c.Conn.Write(p)
	c.written.Add(int64(n))
	return n, err
}

func (req *request) controller() *http.ResponseController {
	return http.NewResponseController(req.ResponseWriter)
}

// timeOut makes the blocked read or write fail.
func (req *request) timeOut() {
	req.timedOut.Store(true)
	// The deadline is slightly in the future. With one in the past, net/http's HTTP/2 server would abort the stream
	// synchronously, which could block the caller.
	req.setDeadline(time.Now().Add(time.Millisecond))
}

// setDeadline limits the writes of the response, and the reads of what remains of the request.
func (req *request) setDeadline(t time.Time) {
	_ = req.controller().SetWriteDeadline(t) // it fails only if the connection is closed
	if !req.body.fullyRead.Load() {
		_ = req.controller().SetReadDeadline(t)
	}
}

// finishRequest runs at the end of the handler. Afterward, net/http sends the buffered end of the response, and
// discards the unread part of the request. The tracker no longer watches then, so a deadline has to stop a slow client.
func (p *proxy) finishRequest(req *request) {
	if req.hijacked {
		return
	}
	if req.isUploading() {
		// A hop may have left a read behind. net/http would interrupt it too, but then clear the deadline.
		_ = req.controller().SetReadDeadline(time.Now())
		req.body.close()
	}
	switch {
	case req.timedOut.Load():
		p.Log.Warn("disconnected a client that has exceeded --client-timeout", "client", req.in.RemoteAddr)
		req.abort()
		return
	case !req.complete:
		req.abort()
		return
	case !req.admitted:
		req.dismiss()
	case req.needsOnlyFlush():
		_ = req.FlushError() // cheaper than a deadline
	default:
		req.setDeadline(time.Now().Add(p.ClientTimeout))
	}
	if conn := req.unframedConn(); conn != nil {
		_ = conn.SetLinger(deliverOnClose)
	}
}

// dismiss keeps a request that was not admitted from occupying its connection or stream. It has no place, so nothing
// else would limit how many such requests a client can stall.
func (req *request) dismiss() {
	if !req.body.fullyRead.Load() {
		_ = req.controller().SetReadDeadline(time.Now().Add(dismissTimeout))
	}
	_ = req.controller().SetWriteDeadline(time.Now().Add(2 * dismissTimeout)) // net/http reads first
	if req.in.ProtoMajor == 1 {
		req.conn.limited.AllowEviction()
	}
}

// needsOnlyFlush reports whether net/http has nothing to read, and no final chunk or frame to write.
func (req *request) needsOnlyFlush() bool {
	return req.in.ProtoMajor == 1 && req.Header()["Content-Length"] != nil && req.body.fullyRead.Load()
}

// abort makes the client's read of the response fail.
func (req *request) abort() {
	if req.access.status != 0 {
		_ = req.FlushError() // a client that has received nothing may repeat the request
	}
	req.setDeadline(time.Now())
	if conn := req.unframedConn(); conn != nil {
		_ = conn.Close() // before TLS can announce an orderly end
	}
}

// The arguments of [net.TCPConn.SetLinger].
const (
	resetOnClose   = 0
	deliverOnClose = -1
)

// unframedConn returns the connection of an HTTP/1.0 request, and otherwise nil. In that version, which nginx sends by
// default, an ordinary close can mark the end of a response. Only a reset shows that the response is incomplete.
func (req *request) unframedConn() *net.TCPConn {
	if req.in.ProtoAtLeast(1, 1) {
		return nil
	}
	return req.conn.tcp
}

// clientConn is what the requests of one connection have in common.
type clientConn struct {
	// These are nil unless it is a TCP connection.
	limited *connlimit.Conn
	tcp     *net.TCPConn

	paced  *pace.Conn
	places core.Share // guarded by admission.mu
}

// connKey is the context key of a *clientConn.
type connKey struct{}

// acceptClient configures a new connection, and stores it in the context. It implements [http.Server.ConnContext].
func acceptClient(ctx context.Context, conn net.Conn) context.Context {
	client := &clientConn{limited: connlimit.Of(conn), tcp: connlimit.TCP(conn)}
	if client.limited != nil {
		conn = client.limited.Conn
	}
	client.paced = conn.(*pace.Conn) // see [proxy.limitClients]
	if client.tcp != nil {
		limitUnsentBytes(client.tcp)
	}
	return context.WithValue(ctx, connKey{}, client)
}

// clientBody wraps the body of a request, and records the progress of the upload.
type clientBody struct {
	meter     *clientMeter
	mayIdle   bool // it is a gRPC stream, whose pauses are for the application to limit
	fullyRead atomic.Bool
	atEnd     func() // called when a read first reaches the end; may be nil

	mu     sync.Mutex // held during Read
	source io.Reader  // nil after close
}

func (b *clientBody) Read(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.source == nil {
		return 0, http.ErrBodyReadAfterClose
	}
	if !b.mayIdle {
		b.meter.beginWait()
		defer b.meter.endWait()
	}
	n, err := b.source.Read(p)
	b.meter.addBytes(n)
	if errors.Is(err, io.EOF) {
		b.fullyRead.Store(true)
		if b.atEnd != nil {
			b.atEnd()
			b.atEnd = nil
		}
	}
	return n, err
}

// close waits for a read in progress, and makes later ones fail.
func (b *clientBody) close() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.source = nil
}
