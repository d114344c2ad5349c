package holder

import (
	"context"
	"time"

	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/lease"
)

// This file retries releases that have failed, in the background. Their leases wait in the set h.unreleased,
// and one goroutine, releaseLoop, sends them in batches. The loop sets h.unreleased to nil when it runs out of
// leases, so nil means that a new loop must be started. Shutdown stops the loop, and releases the rest itself.
//
// The retries have no time limit, because the cluster clock pauses in an outage. A lease with 9 s left when an
// outage of an hour begins would still block its key for 9 s afterward.

// releaseRetryDelay is the pause between the attempts. In an outage, each lasts until it times out.
const releaseRetryDelay = 250 * time.Millisecond

// needsRetry reports whether a release has failed because of an outage or an overload. It excludes a cluster
// that has lost state (a rollback): that may have granted the same epoch again, and a retry could end the new
// lease.
func needsRetry(err error) bool {
	if err == nil || lease.CodeOf(err) == lease.CodeRolledBack {
		return false
	}
	return retry.Possible(err) || lease.RetryAfter(err) > 0
}

// releaseEventually keeps releasing l in the background, if err says that the store has not served its release.
func (h *Holder) releaseEventually(l *Lease, err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if !needsRetry(err) || h.core.Draining() { // draining: Shutdown or Close has begun
		return
	}
	if h.unreleased == nil {
		h.unreleased = map[*Lease]struct{}{}
		h.wg.Go(h.releaseLoop)
	}
	h.unreleased[l] = struct{}{}
}

// releaseLoop runs until no lease is left, or Shutdown takes over.
func (h *Holder) releaseLoop() {
	for retry.Sleep(h.openCtx, releaseRetryDelay) {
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
	for l := range h.unreleased {
		if l.Ended() {
			delete(h.unreleased, l)
			continue
		}
		batch = append(batch, l)
		if len(batch) == lease.MaxBatchRelease {
			break
		}
	}

	if batch == nil {
		h.unreleased = nil
	}
	return batch
}

// releaseAgain sends batch once, and removes the leases that need no further retry from h.unreleased. It
// reports whether that was all of them.
func (h *Holder) releaseAgain(ctx context.Context, batch []*Lease) (served bool) {
	ctx, cancel := h.withRequestTimeout(ctx)
	defer cancel()
	outcomes := h.sendReleases(ctx, batch)
	h.mu.Lock()
	defer h.mu.Unlock()
	served = true
	for i, l := range batch {
		if needsRetry(outcomes[i].Err) {
			served = false
		} else {
			delete(h.unreleased, l)
		}
	}
	return served
}
