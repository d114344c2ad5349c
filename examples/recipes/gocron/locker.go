package main

import (
	"context"
	"time"

	"github.com/go-co-op/gocron/v2"

	"github.com/leasenode/leasenode/holder"
)

// locker implements [gocron.Locker] with one key per job name.
type locker struct {
	holder *holder.Holder
	// atLeast is how long the key stays taken after the grant, however short the job is.
	atLeast time.Duration
}

// Lock fails if another replica has taken this round. gocron then skips the job.
func (l locker) Lock(ctx context.Context, job string) (gocron.Lock, error) {
	// Without a timeout, a partitioned replica could get the key after atLeast and repeat the round.
	ctx, cancel := context.WithTimeout(ctx, l.atLeast/2)
	defer cancel()
	held, err := l.holder.Acquire(ctx, "cron/"+job, holder.WithAtLeast(l.atLeast))
	if err != nil {
		return nil, err
	}
	return lock{held}, nil
}

type lock struct{ lease *holder.Lease }

func (l lock) Unlock(ctx context.Context) error { return l.lease.Release(ctx) }
