package ondemand

import (
	"context"
	"sync"
)

// lifecycle stops and joins the goroutines of a replica. Its contexts are canceled under the replica's mutex.
type lifecycle struct {
	untilShutdown context.Context // for lookups and start hooks
	markShutDown  context.CancelFunc
	untilDrain    context.Context // for taking more keys; also ends at a shutdown
	markDraining  context.CancelFunc

	wg          sync.WaitGroup // the goroutines that each work on one key
	placing     sync.WaitGroup // the loops of startPlacing
	stopPlacing context.CancelFunc
}

func (lc *lifecycle) begin() {
	lc.untilShutdown, lc.markShutDown = context.WithCancel(context.Background())
	lc.untilDrain, lc.markDraining = context.WithCancel(lc.untilShutdown)
}

// draining reports whether the replica has begun to give up all its keys.
func (lc *lifecycle) draining() bool { return lc.untilDrain.Err() != nil }

func (r *Replica[T]) startPlacing() {
	ctx, cancel := context.WithCancel(context.Background())
	r.stopPlacing = cancel
	r.placing.Go(func() { r.placer.group.Run(ctx) })
	r.placing.Go(func() { r.placer.run(ctx) })
	r.placing.Go(func() { r.listed.watch(r.untilDrain) })
}

// Shutdown rejects new callers, cancels acquires and start hooks, drains the replica, and shuts down
// its holder. It returns the error of [Replica.Drain] or [holder.Holder.Shutdown].
//
// If ctx ends first, the remaining leases are fenced. Each is still stopped and released when its callers are done, or
// expires. A ctx that has ended before the call counts as a timeout of 3 s. If the store is unreachable, releasing the
// lease that announces this replica to its peers takes up to a second longer.
func (r *Replica[T]) Shutdown(ctx context.Context) error {
	if ctx.Err() != nil {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(context.WithoutCancel(ctx), releaseTimeout)
		defer cancel()
	}

	r.mu.Lock()
	r.ensureDrainingLocked(ctx)
	r.markShutDown() // cancels the lookups and start hooks, and rejects new lookups
	r.mu.Unlock()
	err := r.Drain(ctx)
	r.stopPlacing() // ends the background loops, which r.placing counts
	defer r.placing.Wait()
	if err != nil {
		r.holder.Close() // fences the remaining leases
		return err
	}
	r.wg.Wait() // for the goroutines of the keys
	return r.holder.Shutdown(ctx)
}
