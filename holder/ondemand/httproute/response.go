package httproute

import (
	"bufio"
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/leasenode/leasenode/internal/base/httponce"
)

const (
	// responseGrace is how long a canceled handler can still use its connection, to send an error.
	responseGrace = 5 * time.Second
	// streamGrace replaces it for a stream, because the key's other requests are waiting.
	streamGrace = 200 * time.Millisecond
	// streamAge is when a flushed response of unknown length becomes a stream, whatever its type.
	streamAge = 5 * time.Second

	eventStream = "text/event-stream"
)

// responseWriter follows a local or relayed response, so that the router can end it.
type responseWriter struct {
	http.ResponseWriter
	source streamSource
	cancel context.CancelCauseFunc   // of the request
	route  interface{ ended() bool } // nil if the response is relayed
	// Only the handler uses these.
	started, flushed bool

	mu        sync.Mutex
	finished  bool          // ResponseWriter is invalid
	stops     []func() bool // of pending callbacks
	openEnded bool          // started without a Content-Length, and before any interruption
	streaming bool
	deadline  time.Time // zero unless interrupted
	hijacked  *hijackedConn
}

// streamSource is told that a response is a stream, and returns a context with which it must end.
type streamSource interface{ Stream() context.Context }

func (w *responseWriter) start() {
	if w.started {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.started, w.openEnded = true, w.Header()["Content-Length"] == nil && !w.interruptedLocked()
}

// interruptedLocked also asks the route, because a handler can notice its end before the router does.
func (w *responseWriter) interruptedLocked() bool {
	return !w.deadline.IsZero() || w.route != nil && w.route.ended()
}

func (w *responseWriter) WriteHeader(status int) {
	if status >= http.StatusOK || status == http.StatusSwitchingProtocols {
		w.start()
	}
	w.ResponseWriter.WriteHeader(status)
}

func (w *responseWriter) Write(p []byte) (int, error) {
	w.start()
	return w.ResponseWriter.Write(p)
}

// ReadFrom lets the server use sendfile.
func (w *responseWriter) ReadFrom(r io.Reader) (int64, error) {
	if !w.started { // and it does not start if r is empty
		return io.Copy(struct{ io.Writer }{w}, r)
	}
	return io.Copy(w.ResponseWriter, r)
}

func (w *responseWriter) Flush() { _ = w.FlushError() }

func (w *responseWriter) FlushError() error {
	started := w.started
	if w.start(); !w.flushed {
		w.flushed = true
		w.locked(w.classifyLocked)
	}
	err := w.controller().Flush()
	w.started = started || err == nil
	return err
}

// classifyLocked decides whether a flushed response is a stream. A flush alone does not show that,
// since proxies and template engines also flush finite responses.
func (w *responseWriter) classifyLocked() {
	switch {
	case !w.openEnded:
	case isStreamType(mediaType(w.Header())):
		w.beginStreamLocked(streamGrace)
	case w.route != nil: // the flushes of a relay are not the handler's
		w.afterLocked(streamAge, func() { w.beginStreamLocked(streamGrace) })
	}
}

func mediaType(h http.Header) string {
	name, _, _ := strings.Cut(h.Get("Content-Type"), ";")
	return strings.ToLower(strings.TrimSpace(name))
}

func isStreamType(name string) bool {
	switch name {
	case eventStream, "application/x-ndjson", "application/ndjson", "application/jsonl", "application/json-seq", "multipart/x-mixed-replace":
		return true
	}
	return false
}

// beginStreamLocked interrupts the response if it outlasts its source by patience.
func (w *responseWriter) beginStreamLocked(patience time.Duration) {
	w.streaming = true
	ctx := w.source.Stream()
	w.stops = append(w.stops, context.AfterFunc(ctx, func() {
		w.locked(func() { w.afterLocked(patience, func() { w.interruptLocked(context.Cause(ctx)) }) })
	}))
}

func (w *responseWriter) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	conn, buffer, err := w.controller().Hijack()
	if err != nil {
		return nil, nil, err
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.started, w.openEnded, w.hijacked = true, false, &hijackedConn{Conn: conn, closed: make(chan struct{})}
	if w.beginStreamLocked(0); !w.deadline.IsZero() {
		w.hijacked.sever()
	}
	return w.hijacked, buffer, nil
}

func (w *responseWriter) SetReadDeadline(t time.Time) error {
	return w.setDeadline(w.controller().SetReadDeadline, t)
}

func (w *responseWriter) SetWriteDeadline(t time.Time) error {
	return w.setDeadline(w.controller().SetWriteDeadline, t)
}

// setDeadline does not let an interrupted handler extend its time.
func (w *responseWriter) setDeadline(set func(time.Time) error, t time.Time) (err error) {
	w.locked(func() {
		if w.deadline.IsZero() || !t.IsZero() && t.Before(w.deadline) {
			err = set(t)
		}
	})
	return err
}

func (w *responseWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

func (w *responseWriter) controller() *http.ResponseController {
	return http.NewResponseController(w.ResponseWriter)
}

// locked calls f with the mutex held, unless the response has finished.
func (w *responseWriter) locked(f func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.finished {
		f()
	}
}

func (w *responseWriter) afterLocked(d time.Duration, f func()) {
	w.stops = append(w.stops, time.AfterFunc(d, func() { w.locked(f) }).Stop)
}

// interruptLocked cancels the request. That alone does not unblock reads and writes, so a stalled
// client could keep the key from stopping.
func (w *responseWriter) interruptLocked(cause error) {
	if !w.deadline.IsZero() {
		return
	}
	defer w.cancel(cause)
	grace := responseGrace
	if w.streaming {
		grace = streamGrace
	}
	if w.deadline = time.Now().Add(grace); w.hijacked != nil {
		w.afterLocked(grace, w.hijacked.sever)
		return
	}
	_ = w.controller().SetReadDeadline(w.deadline) // without support, only the server's timeouts apply
	_ = w.controller().SetWriteDeadline(w.deadline)
}

// end interrupts the response, and leaves a hijacked connection no time.
func (w *responseWriter) end(cause error) {
	w.locked(func() {
		if w.interruptLocked(cause); w.hijacked != nil {
			w.hijacked.sever()
		}
	})
}

// truncated reports whether the response was interrupted, and could pass for a complete one. The
// clients of an event stream expect it to end.
func (w *responseWriter) truncated() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.started && w.openEnded && w.interruptedLocked() && mediaType(w.Header()) != eventStream
}

// abort makes the client's read of the body fail. Under a server, it does not return.
func (w *responseWriter) abort(r *http.Request) {
	w.Flush()
	_ = w.SetWriteDeadline(time.Unix(1, 0)) // in case middleware recovers
	w.finish()
	if r.Context().Value(http.ServerContextKey) != nil {
		panic(http.ErrAbortHandler)
	}
}

// finish must be called before the ResponseWriter becomes invalid.
func (w *responseWriter) finish() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.finished = true
	w.cancel(nil)
	for _, stop := range w.stops {
		stop()
	}
	if w.hijacked != nil {
		w.hijacked.sever()
	}
}

// hijackedConn reports when it is closed.
type hijackedConn struct {
	net.Conn
	once   sync.Once
	closed chan struct{}
}

func (c *hijackedConn) Close() error {
	defer c.once.Do(func() { close(c.closed) })
	return c.Conn.Close()
}

func (c *hijackedConn) CloseWrite() error { return httponce.CloseWrite(c.Conn) }

// sever closes the connection without waiting for a stalled client to accept a TLS alert.
func (c *hijackedConn) sever() {
	if secure, ok := c.Conn.(*tls.Conn); ok {
		_ = secure.NetConn().Close()
	}
	_ = c.Close()
}
