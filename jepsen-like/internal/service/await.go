package service

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

// awaitTakeover waits until every key has been written through a replica other than former.
func (s *Service) awaitTakeover(ctx context.Context, former *replica) error {
	return s.awaitWritable(ctx, former)
}

// awaitWritable waits until a write to every key has succeeded. It sends none to the excluded replicas.
func (s *Service) awaitWritable(ctx context.Context, excluded ...*replica) error {
	defer s.surveyLeases(ctx) // note the new owners
	return inParallel(ctx, s.keys, func(k *key, ctx context.Context) error {
		return s.retryUntilServed(ctx, k, s.append, excluded...)
	})
}

// awaitReadable waits until a read of each of keys has succeeded.
func (s *Service) awaitReadable(ctx context.Context, keys []*key) error {
	return inParallel(ctx, keys, func(k *key, ctx context.Context) error { return s.retryUntilServed(ctx, k, s.read) })
}

// operation is a read or an append.
type operation func(context.Context, *replica, *key) history.Request

// retryUntilServed tries op on each replica in turn, except the excluded ones, until it succeeds. After two
// TTLs plus s.Recovery, it returns [ErrNotServed].
//
// An attempt can hang on a former owner, so the next one starts after thinkTime, without waiting for it.
func (s *Service) retryUntilServed(ctx context.Context, k *key, op operation, excluded ...*replica) error {
	limit := (2*s.leaseTTL + s.Recovery).Round(time.Second)
	waiting, cancel := context.WithTimeoutCause(ctx, limit, ErrNotServed)
	defer cancel()
	served := make(chan struct{})
	markServed := sync.OnceFunc(func() { close(served) })
	var lastError atomic.Value
	lastError.Store("no response")

	// Each key begins at another replica. A key that was created later has no index, and begins at the first.
	first := max(0, slices.Index(s.keys, k))
	for n := first; waiting.Err() == nil; n++ {
		target := s.replicas[n%len(s.replicas)]
		if slices.Contains(excluded, target) {
			continue
		}
		s.requests.Go(func() {
			r := op(s.loadCtx, target, k) // may outlive this call
			if r.Outcome == history.OK {
				markServed()
			} else {
				lastError.Store(r.Error)
			}
		})
		select {
		case <-served:
			return ctx.Err()
		case <-waiting.Done():
		case <-time.After(thinkTime):
		}
	}

	if errors.Is(context.Cause(waiting), ErrNotServed) {
		return fmt.Errorf("%w (%v; see --recovery): %s: %s", ErrNotServed, limit, k.name, lastError.Load())
	}
	return ctx.Err()
}
