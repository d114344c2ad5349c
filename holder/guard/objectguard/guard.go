package objectguard

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"time"

	"github.com/leasenode/leasenode/holder/guard"
	"github.com/leasenode/leasenode/holder/internal/retry"
)

// Guard reads and writes guarded objects. Its methods are safe for concurrent use.
type Guard struct{ bucket Bucket }

// New returns a Guard for the objects in bucket.
func New(bucket Bucket) *Guard { return &Guard{bucket} }

// Read returns the body of an object, and the token under which it was written. Without such an
// object, the error is [fs.ErrNotExist].
func (g *Guard) Read(ctx context.Context, name string) ([]byte, guard.Token, error) {
	object, err := g.bucket.Get(ctx, name)
	if err != nil {
		return nil, guard.Token{}, fmt.Errorf("read %q: %w", name, err)
	}
	return decode(name, object.Body)
}

// Claim records token in the object and returns its body, or nil if it did not exist. Older owners
// can then no longer change the object, so a new owner should call Claim first. The errors are
// those of [Guard.Update].
func (g *Guard) Claim(ctx context.Context, name string, token guard.Token) ([]byte, error) {
	return g.Update(ctx, name, token, func(body []byte) ([]byte, error) { return body, nil })
}

// Write creates an object or replaces its body. The errors are those of [Guard.Update]. It is safe
// to retry.
func (g *Guard) Write(ctx context.Context, name string, token guard.Token, body []byte) error {
	_, err := g.Update(ctx, name, token, func([]byte) ([]byte, error) { return body, nil })
	return err
}

// Update replaces an object's body with the result of change, and returns the new body. change
// receives nil if the object does not exist. On a conflict, Update retries with backoff until ctx
// ends.
//
// change must be idempotent: a client with built-in retries, like most S3 clients, can conflict
// with its own successful write.
//
// Update stops without writing on a [*guard.StaleError], a *lease.InvalidError for an invalid
// token, or an error from change. After an error from the store, the object may have been written.
func (g *Guard) Update(ctx context.Context, name string, token guard.Token, change func([]byte) ([]byte, error)) ([]byte, error) {
	if err := token.Validate(); err != nil {
		return nil, err
	}
	backoff := retry.Doubling(time.Millisecond, time.Second)
	for n := 0; ; n++ {
		body, err := g.tryUpdate(ctx, name, token, change)
		if !errors.Is(err, ErrChanged) {
			return body, err
		}
		if !backoff.Sleep(ctx, n) {
			return nil, fmt.Errorf("%w: gave up without writing: %w", err, context.Cause(ctx))
		}
	}
}

func (g *Guard) tryUpdate(ctx context.Context, name string, token guard.Token, change func([]byte) ([]byte, error)) ([]byte, error) {
	object, err := g.bucket.Get(ctx, name)
	var body []byte
	switch {
	case errors.Is(err, fs.ErrNotExist):
		object = Object{}
	case err != nil:
		return nil, fmt.Errorf("read %q: %w", name, err)
	default:
		var newest guard.Token
		if body, newest, err = decode(name, object.Body); err != nil {
			return nil, err
		}
		if newest.Key != token.Key {
			return nil, fmt.Errorf("object %q is guarded by key %q, not %q", name, newest.Key, token.Key)
		}
		if err := token.CheckAgainst(newest.Epoch); err != nil {
			return nil, err
		}
	}
	if body, err = change(body); err != nil {
		return nil, err
	}
	encoded, err := encode(token, body)
	if err != nil {
		return nil, err
	}
	if err := g.bucket.Put(ctx, name, Object{Body: encoded, Version: object.Version}); err != nil {
		return nil, fmt.Errorf("write %q: %w", name, err)
	}
	return body, nil
}

// header is the first line of a guarded object, in JSON. It is not stored as metadata because an S3
// ETag covers only the body, so an older writer would miss a write that changes only the token. The
// epoch is a string because some JSON parsers lack 64-bit integers.
type header struct {
	Key   string `json:"leasenode_key"`
	Epoch uint64 `json:"leasenode_epoch,string"`
}

func encode(token guard.Token, body []byte) ([]byte, error) {
	line, err := json.Marshal(header(token))
	if err != nil {
		return nil, err
	}
	return bytes.Join([][]byte{line, body}, []byte("\n")), nil
}

func decode(name string, encoded []byte) ([]byte, guard.Token, error) {
	line, body, found := bytes.Cut(encoded, []byte("\n"))
	var h header
	err := json.Unmarshal(line, &h)
	if err == nil {
		err = guard.Token(h).Validate()
	}
	if err != nil || !found {
		return nil, guard.Token{}, fmt.Errorf("object %q has no token header: it is corrupt or was not written by a guard", name)
	}
	return body, guard.Token(h), nil
}
