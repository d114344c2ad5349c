package httproute

import (
	"bufio"
	"context"
	"io"
	"net"
	"net/http"
	"sync"
	"time"
)

// responseWriter wraps the ResponseWriter of a request that this replica serves or forwards, so that the router can end
// the request early when its key stops or loses its lease. That is called a "cut". It cancels the request's context,
// and sets deadlines that soon make its reads and writes fail.
type responseWriter struct {
	http.ResponseWriter
	source source
	cancel context.CancelCauseFunc // cancels the request

	mu       sync.Mutex
	kind     responseKind  // only the handler changes it, and so can read it without the mutex
	hijacked *hijackedConn // nil unless the handler has taken over the connection
	cutoff   cutoff        // when reads and writes fail; set by a cut
	finished bool          // the handler has returned, so ResponseWriter must not be used
}

// responseKind says whether a response must be aborted after a cut. It is determined when the final header is written.
//
// Suppose that a handler is cut halfway through its body, and returns. With a Content-Length, the client sees that
// bytes are missing. Without one, net/http would end the body normally, and half of it would pass for the whole. So an
// openEnded response has to be aborted.
type responseKind int

const (
	// notStarted means that the final header has not been written.
	notStarted responseKind = iota
	// A fixedLength response has a Content-Length.
	fixedLength
	// An openEnded response has no Content-Length, and began before any cut.
	openEnded
	// A reactionToCut has no Content-Length either, but began when the cut had happened or was imminent. It is probably
	// the handler's error message, and not half of a regular response.
	reactionToCut
	// rawConnection means that the handler has hijacked the connection.
	rawConnection
)

func (w *responseWriter) started() bool { return w.kind != notStarted }

// source is what produces the response: a handler on this replica ([localRequest]), or the [relay] that copies it
// from another replica.
type source interface {
	// beginStream is called when the connection is hijacked.
	beginStream()
	// cutIsImminent reports whether the request's key is known to be fenced or stopping.
	cutIsImminent() bool
}

// start records that the final header is about to be written. If the request is already cut, the handler gets a little
// more time to write, and the header gets "Connection: close". Further calls have no effect.
func (w *responseWriter) start() {
	if w.started() {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.kind = w.classifyLocked()
	if w.cutoff.isSet() {
		w.allowResponseAfterCutLocked()
	}
}

func (w *responseWriter) classifyLocked() responseKind {
	switch {
	case w.Header()["Content-Length"] != nil:
		return fixedLength
	case w.interruptedLocked():
		return reactionToCut
	default:
		return openEnded
	}
}

// WriteHeader starts the response, unless the status is informational, so that another header follows.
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
	if !w.started() {
		// Copy through Write, which starts the response only if r has data. The struct hides ReadFrom, which io.Copy
		// would otherwise call again.
		return io.Copy(struct{ io.Writer }{w}, r)
	}
	return io.Copy(w.ResponseWriter, r)
}

func (w *responseWriter) Flush() { _ = w.FlushError() }

func (w *responseWriter) FlushError() error {
	if w.started() {
		return w.controller().Flush()
	}
	// This flush writes the header, which start may have to amend first.
	w.start()
	err := w.controller().Flush()
	if err != nil {
		w.unlessFinished(func() { w.kind = notStarted }) // no header was written after all
	}
	return err
}

// Hijack hands the connection to the handler, as for a WebSocket, and retains it so that a cut can close it.
func (w *responseWriter) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	conn, buffer, err := w.controller().Hijack()
	if err != nil {
		return nil, nil, err
	}
	w.source.beginStream()
	w.mu.Lock()
	defer w.mu.Unlock()
	w.kind = rawConnection
	w.hijacked = &hijackedConn{Conn: conn, closed: make(chan struct{})}
	if w.cutoff.isSet() {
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

// setDeadline calls set with the handler's deadline t. A cut makes reads and writes fail by setting deadlines of its
// own, so a t that would postpone those is ignored.
func (w *responseWriter) setDeadline(set func(time.Time) error, t time.Time) (err error) {
	w.unlessFinished(func() {
		if w.cutoff.permits(t) {
			err = set(t)
		}
	})
	return err
}

func (w *responseWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

func (w *responseWriter) controller() *http.ResponseController {
	return http.NewResponseController(w.ResponseWriter)
}

// unlessFinished calls f with the mutex held, unless the response has finished.
func (w *responseWriter) unlessFinished(f func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.finished {
		f()
	}
}

// finish cancels the request, closes a hijacked connection, and makes later cuts do nothing. The router must call
// it before its handler returns, after which net/http forbids any use of the ResponseWriter.
func (w *responseWriter) finish() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.finished = true
	w.cancel(nil)
	if w.hijacked != nil {
		w.hijacked.stopTimer()
		w.hijacked.sever()
	}
}
