package httpguard

import (
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strconv"

	"github.com/leasenode/leasenode/holder/guard"
	"github.com/leasenode/leasenode/lease"
)

// Headers that carry a token in requests and rejections.
const (
	// KeyHeader carries the lease key, percent-encoded like a URL path.
	KeyHeader = "Leasenode-Key"
	// EpochHeader carries the epoch in decimal.
	EpochHeader = "Leasenode-Epoch"
	// NewestHeader carries the highest epoch that the resource has seen, in rejections only.
	NewestHeader = "Leasenode-Newest-Epoch"
)

// SetToken writes token to the headers h. See [guard.TokenOf].
func SetToken(h http.Header, token guard.Token) {
	h.Set(KeyHeader, (&url.URL{Path: token.Key}).EscapedPath())
	h.Set(EpochHeader, strconv.FormatUint(token.Epoch, 10))
}

// TokenOf returns the token in h, or a [*lease.InvalidError] if it is missing or invalid.
func TokenOf(h http.Header) (guard.Token, error) {
	text, err := singleValue(h, KeyHeader)
	if err != nil {
		return guard.Token{}, err
	}
	key, err := url.PathUnescape(text)
	if err != nil {
		return guard.Token{}, &lease.InvalidError{
			Field:   KeyHeader,
			Problem: fmt.Sprintf("is %q", text),
			Limit:   "the percent-encoded key of a lease",
		}
	}

	epoch, err := epochIn(h, EpochHeader)
	if err != nil {
		return guard.Token{}, err
	}
	token := guard.Token{Key: key, Epoch: epoch}
	return token, token.Validate()
}

func epochIn(h http.Header, name string) (uint64, error) {
	text, err := singleValue(h, name)
	if err != nil {
		return 0, err
	}
	epoch, err := strconv.ParseUint(text, 10, 64)
	if err != nil {
		return 0, &lease.InvalidError{
			Field:   name,
			Problem: fmt.Sprintf("is %q", text),
			Limit:   "the epoch of a lease, in decimal digits",
		}
	}
	return epoch, nil
}

// singleValue returns the value of a header that must appear exactly once.
func singleValue(h http.Header, name string) (string, error) {
	values := h.Values(name)
	if len(values) != 1 {
		return "", &lease.InvalidError{
			Field:   name,
			Problem: fmt.Sprintf("appears %d times", len(values)),
			Limit:   "set exactly once",
		}
	}
	return values[0], nil
}

// WriteError responds to a failed token check: 412 for a [*guard.StaleError], 400 for a
// [*lease.InvalidError], and otherwise 503 with a generic message. Use it only if nothing was
// written.
func WriteError(w http.ResponseWriter, err error) {
	if stale, ok := errors.AsType[*guard.StaleError](err); ok {
		SetToken(w.Header(), guard.Token{Key: stale.Key, Epoch: stale.Epoch})
		w.Header().Set(NewestHeader, strconv.FormatUint(stale.Newest, 10))
		http.Error(w, stale.Error(), http.StatusPreconditionFailed)
		return
	}
	if invalid, ok := errors.AsType[*lease.InvalidError](err); ok {
		http.Error(w, invalid.Error(), http.StatusBadRequest)
		return
	}
	http.Error(w, "cannot check the fencing token; not applied, safe to retry", http.StatusServiceUnavailable)
}

// ErrorOf returns the [*guard.StaleError] that a response reports, and nil for every other
// response.
func ErrorOf(r *http.Response) error {
	if r.StatusCode != http.StatusPreconditionFailed {
		return nil
	}
	token, err := TokenOf(r.Header)
	if err != nil {
		return nil // an unrelated precondition failed
	}
	newest, err := epochIn(r.Header, NewestHeader)
	if err != nil {
		return nil
	}
	return token.CheckAgainst(newest)
}
