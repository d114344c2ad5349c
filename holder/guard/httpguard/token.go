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

// The headers of a token, in requests, and in responses that refuse it.
const (
	// KeyHeader has the key, percent-encoded as in the path of a URL.
	KeyHeader = "Leasenode-Key"
	// EpochHeader has the epoch, in decimal digits.
	EpochHeader = "Leasenode-Epoch"
	// NewestHeader has the newest epoch that the resource has seen, in responses that refuse a
	// token.
	NewestHeader = "Leasenode-Newest-Epoch"
)

// SetToken sets the headers of token, for instance that of [guard.TokenOf], in those of a request.
func SetToken(h http.Header, token guard.Token) {
	h.Set(KeyHeader, (&url.URL{Path: token.Key}).EscapedPath())
	h.Set(EpochHeader, strconv.FormatUint(token.Epoch, 10))
}

// TokenOf returns the token in the headers of a request, or a [*lease.InvalidError] if there is
// none that a lease can have.
func TokenOf(h http.Header) (guard.Token, error) {
	text, err := only(h, KeyHeader)
	if err != nil {
		return guard.Token{}, err
	}
	key, err := url.PathUnescape(text)
	if err != nil {
		return guard.Token{}, &lease.InvalidError{Field: KeyHeader, Problem: fmt.Sprintf("is %q", text), Limit: "the percent-encoded key of a lease"}
	}
	epoch, err := epochIn(h, EpochHeader)
	if err != nil {
		return guard.Token{}, err
	}
	token := guard.Token{Key: key, Epoch: epoch}
	return token, token.Validate()
}

func epochIn(h http.Header, name string) (uint64, error) {
	text, err := only(h, name)
	if err != nil {
		return 0, err
	}
	epoch, err := strconv.ParseUint(text, 10, 64)
	if err != nil {
		return 0, &lease.InvalidError{Field: name, Problem: fmt.Sprintf("is %q", text), Limit: "the epoch of a lease, in decimal digits"}
	}
	return epoch, nil
}

// only returns the value of a header that is there once.
func only(h http.Header, name string) (string, error) {
	values := h.Values(name)
	if len(values) != 1 {
		return "", &lease.InvalidError{Field: name, Problem: fmt.Sprintf("appears %d times", len(values)), Limit: "set exactly once"}
	}
	return values[0], nil
}

// WriteError answers a request whose token was refused with err: 412 for a [*guard.StaleError], 400
// for a [*lease.InvalidError], and 503 for any other, without its text. Nothing was done.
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
		return nil // the service has refused another precondition
	}
	newest, err := epochIn(r.Header, NewestHeader)
	if err != nil {
		return nil
	}
	return token.CheckAgainst(newest)
}
