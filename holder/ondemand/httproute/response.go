package httproute

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
)

// failIfAbandoned responds for a handler that just returns when its route ends. Unlike with other
// cancellations, the client is still waiting, and net/http would send it a 200.
func (rt *Router[T]) failIfAbandoned(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		response := &responseWriter{ResponseWriter: w}
		next.ServeHTTP(response, r)
		if response.started {
			return
		}
		route := rt.Route(r.Context())
		if err := cmp.Or(route.Lease.Check(), context.Cause(route.Context)); err != nil {
			r = r.WithContext(context.WithoutCancel(r.Context())) // or OnError assumes that the client has gone
			rt.config.OnError(w, r, http.StatusBadGateway, fmt.Errorf("serve %q: %w: %w", route.Lease.Key(), errMaybeExecuted, err))
		}
	})
}

// responseWriter records whether a handler has started its response.
type responseWriter struct {
	http.ResponseWriter
	started bool
}

func (w *responseWriter) WriteHeader(status int) {
	w.started = w.started || status >= http.StatusOK || status == http.StatusSwitchingProtocols
	w.ResponseWriter.WriteHeader(status)
}

func (w *responseWriter) Write(p []byte) (int, error) {
	w.started = true
	return w.ResponseWriter.Write(p)
}

// ReadFrom lets the server use sendfile.
func (w *responseWriter) ReadFrom(r io.Reader) (int64, error) {
	n, err := io.Copy(w.ResponseWriter, r)
	w.started = w.started || n > 0
	return n, err
}

func (w *responseWriter) Flush() { _ = w.FlushError() }

func (w *responseWriter) FlushError() error {
	err := http.NewResponseController(w.ResponseWriter).Flush()
	w.started = w.started || err == nil
	return err
}

func (w *responseWriter) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	conn, buffer, err := http.NewResponseController(w.ResponseWriter).Hijack()
	w.started = w.started || err == nil
	return conn, buffer, err
}

func (w *responseWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }
