package objects

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// firstStall is how long a request may make no progress before it is sent again, as Amazon advises for S3. The
	// time doubles up to maxStall.
	firstStall = 2 * time.Second
	maxStall   = 30 * time.Second
	// An upload gets another second for this many bytes. Buffers and the store's own work hide its progress, and to
	// repeat it would add much to the load of a store that is merely busy.
	uploadBytesPerSecond = 2 << 20
	// maxSilence is when a stalled attempt is canceled. Until then it may still succeed, so a slow store stays usable.
	maxSilence = 2 * time.Minute

	// The delay after a failed attempt doubles within this range.
	minBackoff = 50 * time.Millisecond
	maxBackoff = time.Second
)

var errStalled = errors.New("a request makes no progress")

// An Attempt sends a request once. It calls progress whenever it transfers something, and returns soon after ctx ends.
// Several attempts of one request can run concurrently.
type Attempt[T any] func(ctx context.Context, progress func()) (T, error)

// Permanent marks an error that another attempt would get too. All other errors count as temporary.
func Permanent(err error) error { return permanentError{err} }

type permanentError struct{ error }

func (e permanentError) Unwrap() error { return e.error }

type (
	limitKey    struct{}
	onceKey     struct{}
	observerKey struct{}
)

// WithRetryLimit returns a context in which [Retry] begins no attempt once a request has taken that long. Unlike a
// deadline, that interrupts neither a transfer that makes progress nor a series of requests.
func WithRetryLimit(ctx context.Context, limit time.Duration) context.Context {
	return context.WithValue(ctx, limitKey{}, limit)
}

// WithoutRetries returns a context in which [Retry] makes one attempt, as a health check needs.
func WithoutRetries(ctx context.Context) context.Context {
	return context.WithValue(ctx, onceKey{}, true)
}

// WithRetryObserver returns a context in which [Retry] also calls observer for each attempt that fails temporarily or
// stalls. Concurrent requests call it concurrently.
func WithRetryObserver(ctx context.Context, observer func(error)) context.Context {
	return context.WithValue(ctx, observerKey{}, func(failure error) {
		observer(failure)
		observe(ctx, failure)
	})
}

// Retry is the retry policy of every request to a store. It returns the first success or [Permanent] error, or
// [ErrUnavailable] when ctx ends or its retry limit has passed. size is how many bytes of content an attempt uploads.
func Retry[T any](ctx context.Context, size int64, attempt Attempt[T]) (T, error) {
	return retry(ctx, min(firstStall+time.Duration(size/uploadBytesPerSecond)*time.Second, maxStall), attempt)
}

// running is an attempt that has not ended.
type running struct {
	progressAt atomic.Int64 // as the time since the first attempt began; 0 before any progress
}

type outcome[T any] struct {
	of    *running
	value T
	err   error
}

func retry[T any](ctx context.Context, stall time.Duration, attempt Attempt[T]) (none T, _ error) {
	if ctx.Value(onceKey{}) != nil {
		return unlessSilent(ctx, attempt, func() {})
	}
	var tasks sync.WaitGroup
	defer tasks.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	limit, limited := ctx.Value(limitKey{}).(time.Duration)
	began := time.Now()

	attempts := map[*running]bool{}
	outcomes := make(chan outcome[T])
	send := func() {
		r := new(running)
		attempts[r] = true
		tasks.Go(func() {
			value, err := unlessSilent(ctx, attempt, func() { r.progressAt.Store(int64(time.Since(began))) })
			select {
			case outcomes <- outcome[T]{r, value, err}:
			case <-ctx.Done():
			}
		})
	}

	send()
	next := time.NewTimer(stall)
	defer next.Stop()
	backoff := minBackoff
	backingOff := false
	failure := errStalled
	for {
		select {
		case <-ctx.Done():
			return none, fmt.Errorf("%w: %v: %w", ErrUnavailable, failure, context.Cause(ctx))

		case o := <-outcomes:
			if _, permanent := errors.AsType[permanentError](o.err); permanent || o.err == nil {
				return o.value, o.err
			}
			if ctx.Err() != nil { // the attempt only says so
				continue
			}
			delete(attempts, o.of)
			failure = o.err
			observe(ctx, failure)
			backingOff = true
			next.Reset(backoff)
			backoff = min(2*backoff, maxBackoff)

		case <-next.C:
			elapsed := time.Since(began)
			if at := latestProgress(attempts); at > 0 && elapsed-at < stall {
				backingOff = false
				next.Reset(stall - (elapsed - at))
				continue
			}
			if !backingOff {
				observe(ctx, errStalled)
				stall = min(2*stall, maxStall)
			}
			if limited && elapsed >= limit {
				return none, fmt.Errorf("%w: %w", ErrUnavailable, failure)
			}
			backingOff = false
			send()
			next.Reset(stall)
		}
	}
}

func latestProgress(attempts map[*running]bool) (at time.Duration) {
	for r := range attempts {
		at = max(at, time.Duration(r.progressAt.Load()))
	}
	return at
}

// unlessSilent runs an attempt, and cancels it after maxSilence without progress.
func unlessSilent[T any](ctx context.Context, attempt Attempt[T], progress func()) (T, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	silent := time.AfterFunc(maxSilence, func() { cancel(errStalled) })
	defer silent.Stop()
	return attempt(ctx, func() {
		silent.Reset(maxSilence)
		progress()
	})
}

func observe(ctx context.Context, failure error) {
	if observer, ok := ctx.Value(observerKey{}).(func(error)); ok {
		observer(failure)
	}
}
