package proxy

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/internal/base/connlimit"
	"github.com/leasenode/leasenode/internal/base/hop"
	"github.com/leasenode/leasenode/proxy/internal/core"
)

// This file disconnects clients that send or receive too slowly (--client-timeout), because each of their requests
// can occupy a thread of the application.
//
// [proxy.ServeHTTP] wraps every request in a [client], which counts the bytes that are transferred, and records
// whether a read or write is blocked. Once per second, [clients.tick] charges each blocked request for that second,
// and credits it for its bytes. A request whose balance exceeds the timeout is disconnected.

// clients is the set of requests in progress. The zero value is ready, and safe for concurrent use.
type clients struct {
	mu   sync.Mutex
	open map[*client]struct{}
}

// client wraps the response and the body of a request, and records when they wait for the client.
type client struct {
	http.ResponseWriter
	body clientBody
	key  string // of the request, for the log; empty if it has none

	forwarded        bool // the client claims to be another proxy
	isPeer           bool // it has proved that claim; see identify
	responseComplete bool // the whole response has been written
	requestsAhead    int  // how many were in progress when this one arrived; [proxy.route] limits that

	timedOut       atomic.Bool  // it has exceeded --client-timeout
	blockedCalls   atomic.Int32 // the number of reads and writes in progress
	bytesSinceTick atomic.Int64 // read and written since the previous tick
	// sentAt is when the request was sent to this proxy's application, or [core.Never].
	sentAt    atomic.Int64
	allowance core.Allowance // the balance of charges and credits; guarded by clients.mu
}

// add begins to track a request. The caller must use the results instead of w and r, and call remove
// before its handler returns.
func (cs *clients) add(w http.ResponseWriter, r *http.Request) (*client, *http.Request) {
	c := &client{ResponseWriter: w}
	c.sentAt.Store(int64(core.Never))
	if r.ContentLength != 0 {
		c.body.source = r.Body
		c.body.client = c
		r = new(*r) // a copy, because net/http inspects the body of the original
		r.Body = &c.body
	}

	cs.mu.Lock()
	defer cs.mu.Unlock()
	if cs.open == nil {
		cs.open = map[*client]struct{}{}
	}
	c.requestsAhead = len(cs.open)
	cs.open[c] = struct{}{}
	return c, r
}

func (cs *clients) remove(c *client) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	delete(cs.open, c)
}

// tick runs once per second, and disconnects the clients that have exceeded timeout.
//
// Its result is for the detection of hangs: an application that is waiting for a slow client is silent without
// having hung. oldestBlocked is the earliest sentAt of the requests that remain blocked, or [core.Never].
func (cs *clients) tick(timeout time.Duration) (oldestBlocked time.Duration) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	oldestBlocked = core.Never
	for c := range cs.open {
		transfer := core.Transfer{Bytes: c.bytesSinceTick.Swap(0), Blocked: c.blockedCalls.Load() > 0}
		c.allowance.Tick(transfer)
		switch {
		case c.allowance.Exceeds(timeout):
			c.timedOut.Store(true)
			// Make the blocked call fail. The deadline is slightly in the future, because HTTP/2 would act on a
			// past one in this goroutine, and could block it.
			c.setDeadline(time.Now().Add(time.Millisecond))
		case transfer.Blocked:
			oldestBlocked = min(oldestBlocked, time.Duration(c.sentAt.Load()))
		}
	}
	return oldestBlocked
}

// clientOf returns the client that w wraps.
func clientOf(w http.ResponseWriter) *client {
	if c, ok := w.(*client); ok {
		return c
	}
	return clientOf(w.(interface{ Unwrap() http.ResponseWriter }).Unwrap())
}

// identify records whether r comes from another proxy, and whether it is a gRPC stream.
//
// A proxy that forwards a request adds a "marker" header, which it signs with the owner name in the key's lease.
// Ordinary clients cannot read leases, so they cannot forge that. owner is the name in this replica's leases.
func (c *client) identify(r *http.Request, owner string) {
	marker, forwarded := hop.Read(r)
	c.forwarded = forwarded
	c.isPeer = forwarded && marker.IsFor(owner)
	canStream := r.ProtoMajor == 2 || c.isPeer // proxies forward gRPC to each other in HTTP/1.1
	c.body.mayIdle = canStream && r.ContentLength < 0 && isGRPC(r.Header)
}

// limitRemainder runs when the handler returns. net/http then still sends the buffered end of the
// response, and discards the unread part of the request. Ticks no longer cover that, so it gets a
// deadline.
func (p *proxy) limitRemainder(c *client, r *http.Request) {
	// An HTTP/1 response with a Content-Length needs no final chunk or frame after its body. Flushing it now, while
	// ticks still apply, leaves nothing to limit. That saves most requests the cost of a deadline.
	endsWithBody := r.ProtoMajor == 1 && r.Header["Upgrade"] == nil && c.Header()["Content-Length"] != nil
	if c.responseComplete && endsWithBody && !c.hasUnreadBody() {
		_ = c.FlushError()
		return
	}

	deadline := time.Now() // an incomplete response gets no more time
	switch {
	case c.timedOut.Load():
		p.Log.Warn("disconnected a client that has exceeded --client-timeout", "client", r.RemoteAddr)
	case c.responseComplete:
		deadline = deadline.Add(p.ClientTimeout)
	}
	c.setDeadline(deadline)
}

func (c *client) hasUnreadBody() bool { return c.body.source != nil && !c.body.fullyRead.Load() }

// setDeadline limits the writes of the response, and the reads of what remains of the request.
func (c *client) setDeadline(t time.Time) {
	controller := http.NewResponseController(c.ResponseWriter)
	_ = controller.SetWriteDeadline(t) // it fails only if the connection is closed
	if c.hasUnreadBody() {
		_ = controller.SetReadDeadline(t)
	}
}

func (c *client) Write(p []byte) (int, error) {
	c.blockedCalls.Add(1)
	defer c.blockedCalls.Add(-1)
	n, err := c.ResponseWriter.Write(p)
	c.bytesSinceTick.Add(int64(n))
	return n, err
}

func (c *client) FlushError() error {
	c.blockedCalls.Add(1)
	defer c.blockedCalls.Add(-1)
	return http.NewResponseController(c.ResponseWriter).Flush()
}

func (c *client) Unwrap() http.ResponseWriter { return c.ResponseWriter }

// clientBody wraps the body of a request, and records the progress of the upload in its client.
type clientBody struct {
	source    io.Reader
	client    *client
	mayIdle   bool        // it is a gRPC stream, whose pauses are for the application to limit
	fullyRead atomic.Bool // it has been read to its end
}

func (b *clientBody) Read(p []byte) (int, error) {
	if !b.mayIdle {
		b.client.blockedCalls.Add(1)
		defer b.client.blockedCalls.Add(-1)
	}
	n, err := b.source.Read(p)
	b.client.bytesSinceTick.Add(int64(n))
	if errors.Is(err, io.EOF) {
		b.fullyRead.Store(true)
	}
	return n, err
}

// Close does nothing, and net/http closes the source after the handler has returned. Closing it here would wait for
// the rest of the upload, and the request's key could not move meanwhile.
func (b *clientBody) Close() error { return nil }

// connKey is the context key of a client's *net.TCPConn.
type connKey struct{}

// acceptClient configures a new connection, and stores it in the context for [setLinger]. It
// implements [http.Server.ConnContext].
func acceptClient(ctx context.Context, conn net.Conn) context.Context {
	if limited := connlimit.Of(conn); limited != nil {
		conn = limited.Conn // unwrap it, to reach the TCP socket
	}
	tcp, ok := conn.(*net.TCPConn)
	if !ok {
		return ctx
	}
	limitUnsentBytes(tcp)
	return context.WithValue(ctx, connKey{}, tcp)
}

// The arguments of [net.TCPConn.SetLinger].
const (
	resetOnClose   = 0
	deliverOnClose = -1
)

// setLinger chooses whether closing an HTTP/1.0 connection resets it. It does nothing for later
// versions.
//
// nginx sends HTTP/1.0 by default. There, an ordinary close can mark the end of a response, so only a
// reset shows the client that a response is incomplete. The kernel sends it even if this process is
// killed.
func setLinger(r *http.Request, linger int) {
	if tcp, ok := r.Context().Value(connKey{}).(*net.TCPConn); ok && !r.ProtoAtLeast(1, 1) {
		_ = tcp.SetLinger(linger) // it fails only if the connection is closed
	}
}
