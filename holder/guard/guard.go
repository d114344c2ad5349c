package guard

import (
	"fmt"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// Token is the fencing token of a lease, as sent to a resource. Epochs of different keys are not
// comparable.
type Token struct {
	Key   string
	Epoch uint64
}

// TokenOf returns the token of l without checking that l is held. Call [holder.Lease.Check] before
// each write to avoid sending writes that are known to be stale.
func TokenOf(l *holder.Lease) Token { return Token{Key: l.Key(), Epoch: l.Epoch()} }

// Validate returns a [*lease.InvalidError] if the key is invalid, or the epoch is 0 or above
// [lease.MaxEpoch]. A valid epoch fits in a positive int64, so databases can store it.
func (t Token) Validate() error {
	if err := protocol.ValidateKey(t.Key); err != nil {
		return err
	}
	return protocol.ValidateEpoch(t.Epoch)
}

// ValidateFor is like [Token.Validate], but also requires the token to be for key, the key that
// protects the resource.
func (t Token) ValidateFor(key string) error {
	if err := t.Validate(); err != nil {
		return err
	}
	if t.Key != key {
		return &lease.InvalidError{
			Field:   "key",
			Problem: fmt.Sprintf("is %q", t.Key),
			Limit:   fmt.Sprintf("%q, the key that protects this resource", key),
		}
	}
	return nil
}

// CheckAgainst applies the fencing rule: it returns a [*StaleError] if t is older than newest, the
// highest epoch that the resource has seen for the key (0 for none).
//
// Use it to implement a guard. The caller must ensure that newest cannot change until the write
// completes, and that t's epoch is durably recorded by then.
func (t Token) CheckAgainst(newest uint64) error {
	if t.Epoch < newest {
		return &StaleError{Key: t.Key, Epoch: t.Epoch, Newest: newest}
	}
	return nil
}

// CodeStale is the code of a [StaleError].
const CodeStale lease.Code = "TOKEN_STALE"

// StaleError rejects a write because the resource has seen a newer epoch for the key. Nothing was
// written.
type StaleError struct {
	Key string
	// Epoch is the epoch of the rejected token.
	Epoch uint64
	// Newest is the newest epoch that the resource has seen for the key.
	Newest uint64
}

func (e *StaleError) Error() string {
	return fmt.Sprintf("stale fencing token for %q: epoch %d is older than %d; the key has a new owner, stop writing",
		e.Key, e.Epoch, e.Newest)
}

// Code returns [CodeStale].
func (e *StaleError) Code() lease.Code { return CodeStale }
