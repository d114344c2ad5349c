package httpguard

import (
	"context"
	"errors"
	"log/slog"
	"net/http"

	"github.com/leasenode/leasenode/holder/guard"
)

// Handler runs another handler for requests whose tokens are new enough. It answers others with
// [WriteError].
//
// While it runs a request, those of newer owners wait, and, depending on the guard, all others of
// the key. So the server needs timeouts: a former owner that sends its body slowly holds up the
// next one.
type Handler struct {
	Guard guard.Guard
	// KeyOf returns the key that protects what the request changes. It follows from the request, as
	// a part of the path, and not from its token, which has to name the same key. For a request
	// that changes nothing it returns "": that needs no token.
	KeyOf func(*http.Request) string
	Next  http.Handler
	// Logger gets the errors of the guard that the client is not told. It may be nil.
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
