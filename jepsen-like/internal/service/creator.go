package service

import (
	"context"
	"math/rand/v2"
	"sync"

	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

// maxCreatedKeys limits the keys that are created during the faults. They are spread over the run.
const maxCreatedKeys = 200

// keyCreator is a client that creates new keys throughout the run, so that faults also hit a key's first read and
// first writes.
type keyCreator struct {
	cancel  context.CancelFunc // nil before start
	running sync.WaitGroup
	created []*key // createLoop owns it while it runs
}

func (c *keyCreator) start(s *Service) {
	ctx, cancel := context.WithCancel(s.loadCtx)
	c.cancel = cancel
	c.running.Go(func() { c.createLoop(ctx, s) })
}

// stop ends the client's requests, and returns the keys that it has created. It is idempotent.
func (c *keyCreator) stop() []*key {
	if c.cancel != nil {
		c.cancel()
	}
	c.running.Wait()
	return c.created
}

func (c *keyCreator) createLoop(ctx context.Context, s *Service) {
	for n := range maxCreatedKeys {
		// The number of keys is limited, so a long run must create them ever more slowly. The pause is 2% of
		// the time so far, such as 12 s after 10 minutes, but at least three times that of the other clients.
		wakeup.Sleep(ctx, max(3*s.Pause, s.Now()/50))
		if ctx.Err() != nil {
			return
		}

		k := newKey(s.KeyCount + n)
		c.created = append(c.created, k)
		c.running.Go(func() {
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
		wakeup.Sleep(ctx, thinkTime)
	}
}
