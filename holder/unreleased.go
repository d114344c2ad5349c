package holder

import (
	"context"
	"maps"
	"time"

	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// releaseRetries has the leases whose release has failed. One goroutine, releaseLoop, sends them again in batches.
// Shutdown stops the loop, and releases the rest itself. The holder's mutex guards it.
//
// The retries have no time limit, because the cluster clock pauses in an outage. A lease with 9 s left when an
// outage of an hour begins would still block its key for 9 s afterward.
type releaseRetries struct {
	leases  map[*Lease]struct{}
	looping bool // releaseLoop was started, and has not run out of leases
}

func (r *releaseRetries) dropAll() { clear(r.leases) }

// takeAll removes the leases, and returns them in a new set.
func (r *releaseRetries) takeAll() map[*Lease]struct{} {
	all := map[*Lease]struct{}{}
	maps.Copy(all, r.leases)
	r.dropAll()
	return all
}

// releaseRetryDelay is the pause between the attempts. In an outage, each lasts until it times out.
const releaseRetryDelay = 250 * time.Millisecond

// needsRetry reports whether a release has failed because of an outage or an overload. It excludes a cluster
// that has lost state (a rollback): that may have granted the same epoch again, and a retry could end the new
// lease.
func needsRetry(err error) bool {
	if err == nil || lease.CodeOf(err) == lease.CodeRolledBack {
		return false
	}
	return retry.Possible(err) || protocol.RetryAfter(err) > 0
}

// releaseEventually keeps releasing l in the background, if err says that the store has not served its release.
func (h *Holder) releaseEventually(l *Lease, err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if !needsRetry(err) || h.core.Draining() { // draining: Shutdown or Close has begun
		return
	}
	if !h.releaseRetries.looping {
		h.releaseRetries = releaseRetries{leases: map[*Lease]struct{}{}, looping: true}
		h.wg.Go(h.releaseLoop)
	}
	h.releaseRetries.leases[l] = struct{}{}
}

// releaseLoop runs until no lease is left, or Shutdown takes over.
func (h *Holder) releaseLoop() {
	for wakeup.Sleep(h.openCtx, releaseRetryDelay) {
		// Send batches without a pause for as long as the store serves them.
		for served := true; served; {
			batch := h.nextUnreleased()
			if batch == nil {
				return
			}
			served = h.releaseAgain(h.openCtx, batch)
		}
	}
}

// nextUnreleased returns the next batch. After nil, releaseLoop must end.
func (h *Holder) nextUnreleased() (batch []*Lease) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for l := range h.releaseRetries.leases {
		if l.Ended() {
			delete(h.releaseRetries.leases, l)
			continue
		}
		batch = append(batch, l)
		if len(batch) == lease.MaxBatchRelease {
			break
		}
	}

	if batch == nil {
		h.releaseRetries = releaseRetries{}
	}
	return batch
}

// releaseAgain sends batch once, and removes the leases that need no further retry. It
// reports whether that was all of them.
func (h *Holder) releaseAgain(ctx context.Context, batch []*Lease) (served bool) {
	ctx, cancel := h.withRequestTimeout(ctx)
	defer cancel()
	outcomes := h.sendReleases(retry.For(ctx, retry.Recovery), batch)
	h.mu.Lock()
	defer h.mu.Unlock()
	served = true
	for i, l := range batch {
		if needsRetry(outcomes[i].Err) {
			served = false
		} else {
			delete(h.releaseRetries.leases, l)
		}
	}
	return served
}
