package workload

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/jepsen-like/reporter"
	"github.com/leasenode/leasenode/lease"
)

// QueueOptions configure [Queue].
type QueueOptions struct {
	Seed   uint64
	Key    string
	Client *client.Client
	Now    func() time.Duration
	Ledger *Ledger
}

const queueWaiters = 3

// Queue has several owners wait for one key until ctx ends. They give up waiting, list the queue,
// and hand the key over to each other. The ledger records for how long each one was sure to hold it.
func Queue(ctx context.Context, o QueueOptions) {
	var all sync.WaitGroup
	for i := range queueWaiters {
		random := rand.New(rand.NewPCG(o.Seed, queueStream+uint64(i)))
		all.Go(func() {
			for wakeup.Sleep(ctx, around(random, 500*time.Millisecond)) {
				o.waitOnce(ctx, random, waiterName(i))
			}
		})
	}
	all.Wait()
}

func waiterName(i int) string { return fmt.Sprintf("q%d", i+1) }

// waitOnce waits for the key, holds it briefly, and hands it over to a random waiter.
func (o QueueOptions) waitOnce(ctx context.Context, random *rand.Rand, owner string) {
	const ttl = 2 * time.Second
	// The timeout may end the call while it is being sent, while it waits, or not at all.
	timeout := oneOf(random, around(random, 3*time.Millisecond), around(random, ttl), 2*ttl)
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	called := o.Now()
	acquired, err := o.Client.Acquire(ctx, lease.AcquireRequest{
		Key:   o.Key,
		Owner: owner,
		TTL:   ttl,
		Wait:  oneOf(random, ttl/10, ttl),
	})
	if err != nil {
		return
	}

	granted := o.Now()
	// List the queue, only to exercise that call.
	_, _ = o.Client.Waiters(ctx, lease.WaitersRequest{Key: o.Key, PageSize: random.IntN(queueWaiters)})
	wakeup.Sleep(ctx, around(random, ttl/8))

	// Report the time from the grant until now as held, but no more than is certain. The lease began after the
	// call, so even on a fast cluster clock, it lasts for half its TTL from then.
	if until := min(o.Now(), called+ttl/2); granted < until {
		o.Ledger.Of(owner).Held(reporter.Grant{Key: o.Key, Epoch: acquired.Record.Epoch},
			reporter.Span{From: granted, Until: until})
	}

	release := lease.ReleaseRequest{
		Key:   o.Key,
		Owner: owner,
		Epoch: acquired.Record.Epoch,
		To:    waiterName(random.IntN(queueWaiters)),
	}
	if _, err := o.Client.Release(ctx, release); err != nil {
		// The handover fails if that owner is not waiting. Then release the key to anyone.
		release.To = ""
		_, _ = o.Client.Release(ctx, release) // otherwise it expires
	}
}
