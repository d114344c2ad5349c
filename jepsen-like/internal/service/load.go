package service

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

// This file sends the requests to the service: the background load, and the extra requests that faults need.
// s.read and s.append record each request for the checker, so most callers ignore the result.
//
// Background requests run under s.loadCtx, and [Service.Close] waits for them through s.requests. A replica is
// "in rotation" from its start until the harness stops it, as it would be behind a load balancer.

// startLoad starts the clients that run during the faults: one that creates keys, and one for each
// pair of a replica and a key.
func (s *Service) startLoad() {
	creating, stop := context.WithCancel(s.loadCtx)
	s.stopCreating = stop
	s.creating.Go(func() { s.createLoop(creating) })

	for _, r := range slices.Concat(s.replicas, s.spares) {
		for _, k := range s.keys {
			random := rand.New(rand.NewPCG(s.random.Uint64(), 0))
			s.requests.Go(func() { s.requestLoop(r, k, random) })
		}
	}
}

// newKey returns a key such as "k07x3fa9". The suffix is random, because the service's database may still have
// the keys of an earlier run.
func newKey(number int) *key {
	k := &key{name: fmt.Sprintf("k%02dx%04x", number, rand.N(1<<16))}
	k.lease.Store(new("")) // its lease is not known yet
	return k
}

// race looks for bugs that need no fault. It writes to one key at a time through all replicas at once, and
// finally reads every key.
func (s *Service) race(ctx context.Context) error {
	until := s.Now() + raceTime
	for n := 0; s.Now() < until; n++ {
		sleep(ctx, stepPause)
		if ctx.Err() != nil {
			break
		}
		s.writeConcurrently(ctx, s.keys[n%len(s.keys)], slices.Repeat(s.replicas, raceWrites))
	}
	return inParallel(ctx, s.keys, func(k *key, ctx context.Context) error { return s.retryUntilServed(ctx, k, s.read) })
}

// writeConcurrently sends a write through each replica that is in rotation, and waits for them or the recovery time.
func (s *Service) writeConcurrently(ctx context.Context, k *key, replicas []*replica) {
	ctx, cancel := context.WithTimeout(ctx, s.Recovery)
	defer cancel()
	var writes sync.WaitGroup
	for _, target := range replicas {
		if target.inRotation.Load() {
			writes.Go(func() { s.append(ctx, target, k) })
		}
	}
	writes.Wait()
}

// createLoop creates new keys throughout the run, so that faults also hit a key's first read and first writes.
func (s *Service) createLoop(ctx context.Context) {
	for n := range maxCreatedKeys {
		// The number of keys is limited, so a long run must create them ever more slowly. The pause is 2% of
		// the time so far, such as 12 s after 10 minutes, but at least three times that of the other clients.
		sleep(ctx, max(3*s.Pause, s.Now()/50))
		if ctx.Err() != nil {
			return
		}

		k := newKey(s.KeyCount + n)
		s.created = append(s.created, k)
		s.creating.Go(func() {
			s.readUntilServed(ctx, k)
			s.writeConcurrently(ctx, k, s.replicas)
			s.readUntilServed(ctx, k)
		})
	}
}

// readUntilServed reads a key through random replicas until one succeeds or ctx is done.
func (s *Service) readUntilServed(ctx context.Context, k *key) {
	for ctx.Err() == nil {
		target := s.replicas[rand.N(len(s.replicas))]
		if target.inRotation.Load() {
			read := s.read(ctx, target, k)
			if read.Outcome == history.OK {
				return
			}
		}
		sleep(ctx, thinkTime)
	}
}

// requestLoop sends random reads and appends for one key to one replica, until the load stops.
func (s *Service) requestLoop(target *replica, k *key, random *rand.Rand) {
	pause := s.Pause
	if k == s.keys[0] { // one key is kept busy, so that it accumulates many writes
		pause = min(pause, busyKeyPause)
	}
	for {
		sleep(s.loadCtx, time.Duration(random.Int64N(int64(2*pause))))
		if s.loadCtx.Err() != nil {
			return
		}
		if !target.inRotation.Load() {
			continue
		}

		drewRead := random.IntN(2) == 0
		if drewRead || s.readOnly.Load() {
			s.read(s.loadCtx, target, k)
		} else {
			s.append(s.loadCtx, target, k)
		}
	}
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
			r := op(s.loadCtx, target, k)
			if r.Outcome == history.OK {
				cancel() // ends the loop, with a cause other than ErrNotServed
			} else {
				lastError.Store(r.Error)
			}
		})
		sleep(waiting, thinkTime)
	}

	if errors.Is(context.Cause(waiting), ErrNotServed) {
		return fmt.Errorf("%w (%v; see --recovery): %s: %s", ErrNotServed, limit, k.name, lastError.Load())
	}
	return ctx.Err()
}

// awaitServed waits until a write to every key has succeeded. At the end of the run, when clients only read, it
// reads every key instead, including those that createLoop has added.
func (s *Service) awaitServed(ctx context.Context, excluded ...*replica) error {
	defer s.surveyLeases(ctx) // note the new owners
	keys, op := s.keys, s.append
	if s.readOnly.Load() {
		keys = slices.Concat(s.keys, s.created)
		op = s.read
	}
	return inParallel(ctx, keys, func(k *key, ctx context.Context) error {
		return s.retryUntilServed(ctx, k, op, excluded...)
	})
}

// burst sends burstWrites writes per key at once. It returns when as many have finished as there are keys, so
// that the replica is at work, and most are still in flight.
func (s *Service) burst(ctx context.Context, target *replica, keys []*key) {
	writes := slices.Repeat(keys, burstWrites)
	done := make(chan struct{}, len(writes))
	for _, k := range writes {
		s.requests.Go(func() {
			s.append(s.loadCtx, target, k)
			done <- struct{}{}
		})
	}
	ctx, cancel := context.WithTimeout(ctx, burstTimeout)
	defer cancel()
	for range len(keys) {
		select {
		case <-done:
		case <-ctx.Done():
		}
	}
}
