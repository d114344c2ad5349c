package holder

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/leasenode/leasenode/holder/internal/core"
	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/lease"
)

// This file sends the releases of [Holder.Shutdown] to the store, in batches. h.step gives access to the holder's
// state machine, which builds each request and interprets its outcome.

// releaseAll releases leases that have ended locally, and returns the failures.
func (h *Holder) releaseAll(ctx context.Context, leases []*Lease, timeout time.Duration) map[*Lease]error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	notReleased := map[*Lease]error{}
	// In key order, each batch rewrites few pages of the store.
	slices.SortFunc(leases, func(a, b *Lease) int { return strings.Compare(a.Key(), b.Key()) })
	for batch := range slices.Chunk(leases, lease.MaxBatchRelease) {
		maps.Copy(notReleased, h.releaseBatch(ctx, batch))
	}
	return notReleased
}

// releaseBatch releases the leases of batch, and retries transient failures until ctx ends. It returns the last
// error of each lease that it could not release.
func (h *Holder) releaseBatch(ctx context.Context, batch []*Lease) map[*Lease]error {
	notReleased := map[*Lease]error{}
	for n := 0; ; n++ {
		outcomes := h.sendReleases(retry.Again(ctx, n), batch)
		var again []*Lease
		for i, l := range batch {
			err := outcomes[i].Err
			delete(notReleased, l)
			if err == nil {
				continue
			}
			notReleased[l] = err
			if retry.Possible(err) {
				again = append(again, l)
			}
		}

		if len(again) == 0 || ctx.Err() != nil {
			return notReleased
		}
		if !retry.Wait(ctx, n) {
			return notReleased
		}
		batch = again
	}
}

// sendReleases releases batch in one request, and returns an outcome for each lease. A lease that the store had
// already ended counts as a success.
func (h *Holder) sendReleases(ctx context.Context, batch []*Lease) []lease.Outcome {
	reqs := make([]lease.ReleaseRequest, len(batch))
	h.step(func(c *core.Core) {
		for i, l := range batch {
			reqs[i] = c.ReleaseRequest(&l.state)
		}
	})

	observer := h.newAttemptObserver(nil)
	outcomes, err := h.store.BatchRelease(ctx, reqs)
	observer.finished(err)
	outcomes = eachOutcome(len(reqs), outcomes, err)
	h.step(func(c *core.Core) {
		for i, l := range batch {
			outcomes[i].Err = c.Released(&l.state, outcomes[i].Err)
		}
	})
	return outcomes
}
