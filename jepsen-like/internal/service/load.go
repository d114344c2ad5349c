package service

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// This file sends the requests to the service: the background load, and the extra requests that faults need.
// s.read and s.append record each request for the checker, so most callers ignore the result.
//
// Background requests run under s.loadCtx, and [Service.Close] waits for them through s.requests. A replica is
// "in rotation" from its start until the harness stops it, as it would be behind a load balancer.

const (
	// Before any fault, the harness looks for races: it writes to one key through all replicas at once.
	// raceWrites is how many writes each replica receives in one such round.
	raceWrites = 3
	// raceTime is how long the harness looks for races. If they showed only later, a fault would get the blame.
	raceTime = 3 * time.Second
	// burstWrites is how many writes a burst sends for each key, and burstTimeout limits its wait.
	burstWrites  = 6
	burstTimeout = 2 * time.Second
	// busyKeyPause limits the mean pause between requests for the first key, so that it gets dozens of writes
	// between two faults. If the service compacts its data after many writes, that then happens during the test.
	busyKeyPause = 200 * time.Millisecond
)

// startLoad starts the clients that run during the faults: one that creates keys, and one for each
// pair of a replica and a key.
func (s *Service) startLoad() {
	s.creator.start(s)

	for _, r := range slices.Concat(s.replicas, s.spares) { // a spare replica runs only during a scale-out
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
		wakeup.Sleep(ctx, stepPause)
		if ctx.Err() != nil {
			break
		}
		s.writeConcurrently(ctx, s.keys[n%len(s.keys)], slices.Repeat(s.replicas, raceWrites))
	}
	return s.awaitReadable(ctx, s.keys)
}

// writeConcurrently sends a write through each replica that is in rotation. It waits for the responses, but at most for
// s.Recovery.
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

// requestLoop sends random reads and appends for one key to one replica, until the load stops.
func (s *Service) requestLoop(target *replica, k *key, random *rand.Rand) {
	pause := s.Pause
	if k == s.keys[0] { // one key is kept busy, so that it accumulates many writes
		pause = min(pause, busyKeyPause)
	}
	for {
		wakeup.Sleep(s.loadCtx, time.Duration(random.Int64N(int64(2*pause))))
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

// burst gives a fault some writes to interrupt. It sends burstWrites writes per key at once, and returns while most are
// still in flight. With 4 keys, for example, it sends 24 writes, and returns when any 4 have finished, which shows that
// the replica is working on them.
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
