package guard

import (
	"context"
	"fmt"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/lease"
)

// Token is the fencing token of a lease, as it is sent to a resource. Epochs of different keys
// have nothing to do with each other.
type Token struct {
	Key   string
	Epoch uint64
}

// TokenOf returns the token of l. It does not check that l is held: call [holder.Lease.Check]
// before a write, which spares the resource the writes of an owner that knows better.
func TokenOf(l *holder.Lease) Token { return Token{Key: l.Key(), Epoch: l.Epoch()} }

// Validate returns a [*lease.InvalidError] if no lease has this token: if its key is outside of the
// limits of keys, or its epoch is 0 or above [lease.MaxEpoch]. So every valid epoch is also a
// positive int64, which is what databases store.
func (t Token) Validate() error {
	if err := lease.ValidateKey(t.Key); err != nil {
		return err
	}
	return lease.ValidateEpoch(t.Epoch)
}

// ValidateFor is [Token.Validate], and also returns a [*lease.InvalidError] if t is the token of
// another key than the one that protects what is written.
func (t Token) ValidateFor(key string) error {
	if err := t.Validate(); err != nil {
		return err
	}
	if t.Key != key {
		return &lease.InvalidError{Field: "key", Problem: fmt.Sprintf("is %q", t.Key), Limit: fmt.Sprintf("%q, the key that protects this resource", key)}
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

// Guard runs writes to a resource, each under the token of its caller. Its methods are safe for
// concurrent use.
type Guard interface {
	// Do runs write if token is at least as new as every token of the same key that was admitted
	// before, by any Guard of the same resource in any process. It returns what write returns.
	//
	// The token is durable before write begins, and may count from the call on. While write runs,
	// no newer token of the key is admitted: its caller waits. Callers with equal tokens may wait
	// for each other, so write does not call Do for the same key. Keys do not wait for each other.
	//
	// Errors, all without having run write: a [*StaleError] if a newer token was seen, a
	// [*lease.InvalidError] for a token that no lease has, the cause of ctx if that ends before it
	// is this caller's turn, and any other if the token cannot be checked or remembered.
	Do(ctx context.Context, token Token, write func(context.Context) error) error
}

// CodeStale is the code of a [StaleError].
const CodeStale lease.Code = "TOKEN_STALE"

// StaleError refuses a write: the resource has seen a newer owner of the key. Nothing was written.
type StaleError struct {
	Key string
	// Epoch is that of the token that was refused.
	Epoch uint64
	// Newest is the newest epoch that the resource has seen for the key.
	Newest uint64
}

func (e *StaleError) Error() string {
	return fmt.Sprintf("stale fencing token for %q: epoch %d is older than %d; the key has a new owner, stop writing", e.Key, e.Epoch, e.Newest)
}

// Code returns [CodeStale].
func (e *StaleError) Code() lease.Code { return CodeStale }
