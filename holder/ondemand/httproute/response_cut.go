package httproute

import (
	"errors"
	"net/http"
	"time"

	"github.com/leasenode/leasenode/holder/ondemand"
)

// The router "cuts" a request that is still running when its key stops or loses its lease. It cancels the request's
// context, and after a grace period makes its reads and writes fail. If the handler leaves a partial response that
// could pass for a complete one, the router also aborts that response.

// closeGrace is how long a canceled handler can still use its connection, to send an error or a close
// frame. It is short, because the key's other requests are waiting.
const closeGrace = 200 * time.Millisecond

// cutoff is when the reads and writes of a request fail. It is set once the request was cut.
type cutoff struct{ at time.Time }

func (c *cutoff) isSet() bool { return !c.at.IsZero() }

func (c *cutoff) beginGrace() { c.at = time.Now().Add(closeGrace) }

// permits reports whether a handler may set a deadline. After a cut, it can only shorten its time.
func (c *cutoff) permits(deadline time.Time) bool {
	shortens := !deadline.IsZero() && deadline.Before(c.at)
	return !c.isSet() || shortens
}

// cut cancels the request, and limits the time for its reads and writes. Canceling alone does not unblock
// those, so a stalled client could keep the key from stopping. The limit depends on the response:
//
//	not started  Reads fail after closeGrace. Writes fail closeGrace after the response starts.
//	started      Reads and writes fail after closeGrace.
//	hijacked     The connection is closed: after closeGrace, or immediately if the lease is not held.
//	finished     Nothing happens.
func (w *responseWriter) cut(cause error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.finished || w.cutoff.isSet() {
		return
	}
	defer w.cancel(cause)

	w.cutoff.beginGrace()
	switch {
	case w.hijacked == nil:
		_ = w.controller().SetReadDeadline(w.cutoff.at) // fails if middleware hides the connection
		if w.started() {
			_ = w.controller().SetWriteDeadline(w.cutoff.at)
		}
	case errors.Is(cause, ondemand.ErrStopping): // a planned stop leaves time for a close frame
		w.hijacked.severAfter(closeGrace)
	default: // the lease is no longer held
		w.hijacked.sever()
	}
}

// allowResponseAfterCutLocked is called if a handler begins its response after a cut, probably to report an error. It
// restarts the grace period for writes.
func (w *responseWriter) allowResponseAfterCutLocked() {
	// Once the cut's read deadline expires, net/http cancels every later request on this connection.
	w.Header().Set("Connection", "close")
	w.cutoff.beginGrace()
	_ = w.controller().SetWriteDeadline(w.cutoff.at)
}

// interruptedLocked reports whether the request was cut, or is about to be. A handler can see that its key is fenced
// or stopping, and return, before the router has called cut.
func (w *responseWriter) interruptedLocked() bool {
	return w.cutoff.isSet() || w.source.cutIsImminent()
}

// truncated reports whether the response was interrupted, and could pass for a complete one. A handler that is
// cut may return normally, and net/http then ends its partial response as usual.
func (w *responseWriter) truncated() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.kind == openEnded && w.interruptedLocked()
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
