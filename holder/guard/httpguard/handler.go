package httpguard

import (
	"context"
	"errors"
	"log/slog"
	"net/http"

	"github.com/leasenode/leasenode/holder/guard"
)

// Handler is middleware that runs Next under a guard, and rejects stale or invalid tokens with
// [WriteError].
//
// A running request blocks those from newer owners and, depending on the guard, all others for the
// key. Set server timeouts, or a former owner that sends its body slowly can block the next one.
type Handler struct {
	Guard guard.Guard
	// KeyOf returns the key that protects the data a request modifies, or "" if the request needs
	// no token. Derive it from the request, such as its path, never from the token, which is
	// checked against it.
	KeyOf func(*http.Request) string
	Next  http.Handler
	// Logger, if not nil, receives guard errors that are hidden from the client.
	Logger *slog.Logger
}

// ServeHTTP implements [http.Handler].
func (h Handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	key := h.KeyOf(r)
	if key == "" {
		h.Next.ServeHTTP(w, r)
		return
	}
	token, err := TokenOf(r.Header)
	if err == nil {
		err = token.ValidateFor(key)
	}
	if err != nil {
		WriteError(w, err)
		return
	}
	admitted := false
	err = h.Guard.Do(r.Context(), token, func(ctx context.Context) error {
		admitted = true
		h.Next.ServeHTTP(w, r.WithContext(ctx))
		return nil
	})
	if err == nil {
		return
	}
	if _, stale := errors.AsType[*guard.StaleError](err); !stale && h.Logger != nil && r.Context().Err() == nil {
		h.Logger.WarnContext(r.Context(), "cannot check fencing token", "key", token.Key, "epoch", token.Epoch, "error", err)
	}
	if !admitted {
		WriteError(w, err)
	}
}
