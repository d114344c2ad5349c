package httproute

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/leasenode/leasenode/holder/ondemand"
)

// closeGrace is how long a canceled handler can still use its connection, to send an error or a close
// frame. It is short, because the key's other requests are waiting.
const closeGrace = 200 * time.Millisecond

// responseWriter wraps the ResponseWriter of a local or relayed request, so that the router can "cut" the
// request when its key stops or loses its lease. A cut cancels the request's context. What else it does depends
// on how far the response has got:
//
//	not started  Reads fail after closeGrace. Writes fail closeGrace after the response starts.
//	started      Reads and writes fail after closeGrace.
//	hijacked     The connection is closed: after closeGrace, or immediately if the lease is not held.
//	finished     Nothing happens.
//
// A handler that is cut may return normally, and net/http would then end its partial response as if it were
// complete. [responseWriter.truncated] detects that, and [responseWriter.abort] prevents it.
type responseWriter struct {
	http.ResponseWriter
	source source
	cancel context.CancelCauseFunc // cancels the request

	mu sync.Mutex
	// started means that the final header is written. Only the handler changes it, and so can read it
	// without the mutex.
	started bool
	// finished means that the handler has returned, so ResponseWriter must not be used.
	finished bool
	// openEnded means that the response started before any interruption, and without a Content-Length.
	// Its client cannot tell if it ends early.
	openEnded   bool
	cutDeadline time.Time     // when reads and writes fail; zero unless the request was cut
	hijacked    *hijackedConn // nil unless the handler has taken over the connection
	severTimer  *time.Timer   // closes hijacked after a cut, or is nil
}

// source is what produces the response: a handler on this replica ([localRequest]), or the [relay] that copies it
// from another replica.
type source interface {
	// beginStream is called when the connection is hijacked.
	beginStream()
	// ended reports whether the request's key is known to be fenced or stopping, so that a cut is imminent.
	ended() bool
}

// start records that the final header is about to be written. Further calls have no effect.
func (w *responseWriter) start() {
	if w.started {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.started = true
	w.openEnded = w.Header()["Content-Length"] == nil && !w.interruptedLocked()
	if w.wasCutLocked() {
		// The handler is responding after a cut, probably with an error, and gets closeGrace to write that. The cut
		// has also set a read deadline. Once that expires, net/http cancels every later request on this connection,
		// so the client must not reuse it.
		w.Header().Set("Connection", "close")
		w.cutDeadline = time.Now().Add(closeGrace)
		_ = w.controller().SetWriteDeadline(w.cutDeadline)
	}
}

func (w *responseWriter) wasCutLocked() bool { return !w.cutDeadline.IsZero() }

// interruptedLocked reports whether the request was cut, or is about to be. A handler can notice the end
// of its source before the router does.
func (w *responseWriter) interruptedLocked() bool {
	return w.wasCutLocked() || w.source.ended()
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
	if !w.started {
		// Copy through Write, which starts the response only if r has data. The struct hides this method.
		return io.Copy(struct{ io.Writer }{w}, r)
	}
	return io.Copy(w.ResponseWriter, r)
}

func (w *responseWriter) Flush() { _ = w.FlushError() }

func (w *responseWriter) FlushError() error {
	wasStarted := w.started
	w.start()
	err := w.controller().Flush()
	if err != nil && !wasStarted {
		w.unlessFinished(func() { w.started = false }) // the failed flush has not started the response after all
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
	w.started = true
	w.openEnded = false
	w.hijacked = &hijackedConn{Conn: conn, closed: make(chan struct{})}
	if w.wasCutLocked() {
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

// setDeadline calls set with the handler's deadline t. After a cut, the handler can only shorten its time, so a
// later deadline is ignored. So is the zero time, which means no deadline.
func (w *responseWriter) setDeadline(set func(time.Time) error, t time.Time) (err error) {
	w.unlessFinished(func() {
		shortens := !t.IsZero() && t.Before(w.cutDeadline)
		if !w.wasCutLocked() || shortens {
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

// cut cancels the request, and limits the time for its reads and writes. Canceling alone does not unblock
// those, so a stalled client could keep the key from stopping.
func (w *responseWriter) cut(cause error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.finished || w.wasCutLocked() {
		return
	}
	defer w.cancel(cause)

	w.cutDeadline = time.Now().Add(closeGrace)
	switch {
	case w.hijacked == nil:
		_ = w.controller().SetReadDeadline(w.cutDeadline) // fails if middleware hides the connection
		if w.started {
			_ = w.controller().SetWriteDeadline(w.cutDeadline)
		}
	case errors.Is(cause, ondemand.ErrStopping): // a planned stop leaves time for a close frame
		w.severTimer = time.AfterFunc(closeGrace, w.hijacked.sever)
	default: // the lease is no longer held
		w.hijacked.sever()
	}
}

// truncated reports whether the response was interrupted, and could pass for a complete one.
func (w *responseWriter) truncated() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.started && w.openEnded && w.interruptedLocked()
}

// abort makes the client's read of the body fail. It panics with [http.ErrAbortHandler], which net/http recovers.
// It returns only if the request does not come from an [http.Server], as in a test.
func (w *responseWriter) abort(r *http.Request) {
	w.Flush()
	_ = w.SetWriteDeadline(time.Unix(1, 0)) // in the past: writes fail even if middleware recovers the panic
	w.finish()
	resetIfUnframed(w.ResponseWriter, r) // an HTTP/1.0 client would take an ordinary close for the end
	if r.Context().Value(http.ServerContextKey) != nil {
		panic(http.ErrAbortHandler)
	}
}

// finish cancels the request, closes a hijacked connection, and makes later cuts do nothing. The router must call
// it before its handler returns, after which net/http forbids any use of the ResponseWriter.
func (w *responseWriter) finish() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.finished = true
	w.cancel(nil)
	if w.severTimer != nil {
		w.severTimer.Stop()
	}
	if w.hijacked != nil {
		w.hijacked.sever()
	}
}
