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

// startLoad starts the clients that run during the faults: one that creates keys, and one for each
// pair of a replica and a key.
func (s *Service) startLoad() {
	creating, stop := context.WithCancel(s.load)
	s.stopCreating = stop
	s.creating.Go(func() { s.createLoop(creating) })

	for _, r := range slices.Concat(s.replicas, s.spares) {
		for _, k := range s.keys {
			random := rand.New(rand.NewPCG(s.random.Uint64(), 0))
			s.requests.Go(func() { s.requestLoop(r, k, random) })
		}
	}
}

// newKey returns a key whose name is new even to a database that outlives the run.
func newKey(number int) *key {
	k := &key{name: fmt.Sprintf("k%02dx%04x", number, rand.N(1<<16))}
	k.lease.Store(new(""))
	return k
}

// race writes to one key at a time through all replicas at once, and then reads the result.
func (s *Service) race(ctx context.Context) error {
	until := s.Now() + raceTime
	for n := 0; s.Now() < until; n++ {
		sleep(ctx, stepPause)
		if ctx.Err() != nil {
			break
		}
		s.writeConcurrently(ctx, s.keys[n%len(s.keys)], slices.Repeat(s.replicas, raceWrites))
	}
	return each(ctx, s.keys, func(k *key, ctx context.Context) error { return s.await(ctx, k, s.read) })
}

// writeConcurrently sends a write through each replica that is in rotation, and waits for them or the recovery time.
func (s *Service) writeConcurrently(ctx context.Context, k *key, replicas []*replica) {
	ctx, cancel := context.WithTimeout(ctx, s.Recovery)
	defer cancel()
	var writes sync.WaitGroup
	for _, to := range replicas {
		if to.inRotation.Load() {
			writes.Go(func() { s.append(ctx, to, k) })
		}
	}
	writes.Wait()
}

// createLoop creates keys during the faults, so that those also meet a key's first read and first writes.
func (s *Service) createLoop(ctx context.Context) {
	for n := range maxCreatedKeys {
		// The pause grows with the age of the run, so that the keys last through a long one.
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
		to := s.replicas[rand.N(len(s.replicas))]
		if to.inRotation.Load() {
			read := s.read(ctx, to, k)
			if read.Outcome == history.OK {
				return
			}
		}
		sleep(ctx, thinkTime)
	}
}

// requestLoop sends random reads and appends for one key to one replica, until the load stops.
func (s *Service) requestLoop(to *replica, k *key, random *rand.Rand) {
	pause := s.Pause
	if k == s.keys[0] {
		pause = min(pause, busyKeyPause)
	}
	for {
		sleep(s.load, time.Duration(random.Int64N(int64(2*pause))))
		if s.load.Err() != nil {
			return
		}
		if !to.inRotation.Load() {
			continue
		}

		drewRead := random.IntN(2) == 0
		if drewRead || s.readOnly.Load() {
			s.read(s.load, to, k)
		} else {
			s.append(s.load, to, k)
		}
	}
}

// operation is a read or an append.
type operation func(context.Context, *replica, *key) history.Request

// await returns when op has succeeded through any replica but the excluded ones. Attempts overlap,
// because one can hang on a former owner.
func (s *Service) await(ctx context.Context, k *key, op operation, excluded ...*replica) error {
	limit := (2*s.remaining + s.Recovery).Round(time.Second)
	waiting, cancel := context.WithTimeoutCause(ctx, limit, ErrNotServed)
	defer cancel()
	var failure atomic.Value
	failure.Store("no response")

	first := max(0, slices.Index(s.keys, k)) // spreads the keys over the replicas
	for n := first; waiting.Err() == nil; n++ {
		to := s.replicas[n%len(s.replicas)]
		if slices.Contains(excluded, to) {
			continue
		}
		s.requests.Go(func() {
			r := op(s.load, to, k)
			if r.Outcome == history.OK {
				cancel()
			} else {
				failure.Store(r.Error)
			}
		})
		sleep(waiting, thinkTime)
	}

	if errors.Is(context.Cause(waiting), ErrNotServed) {
		return fmt.Errorf("%w (%v; see --recovery): %s: %s", ErrNotServed, limit, k.name, failure.Load())
	}
	return ctx.Err()
}

// awaitServed returns when every key has been written, or read at the end of the run.
func (s *Service) awaitServed(ctx context.Context, excluded ...*replica) error {
	defer s.survey(ctx)
	keys, op := s.keys, s.append
	if s.readOnly.Load() {
		keys = slices.Concat(s.keys, s.created)
		op = s.read
	}
	return each(ctx, keys, func(k *key, ctx context.Context) error { return s.await(ctx, k, op, excluded...) })
}

// burst sends several writes per key, and returns when some are complete and most are in flight.
func (s *Service) burst(ctx context.Context, to *replica, keys []*key) {
	writes := slices.Repeat(keys, burstWrites)
	done := make(chan struct{}, len(writes))
	for _, k := range writes {
		s.requests.Go(func() {
			s.append(s.load, to, k)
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
