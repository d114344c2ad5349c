package holder

import (
	"context"
	"time"

	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/lease"
)

// The cluster clock pauses in an outage, so no amount of local time shows that a lease has expired. If the
// holder forgot a release that has failed, the key would stay taken for up to a TTL after the outage.

// releaseRetryDelay is the pause between the attempts. In an outage, each lasts until it times out.
const releaseRetryDelay = 250 * time.Millisecond

// needsRetry reports whether a release has met an outage or an overload. A cluster that was rolled back may have
// granted the same epoch again.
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
	if !needsRetry(err) || h.core.Draining() {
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
	for retry.Sleep(h.open, releaseRetryDelay) {
		for served := true; served; {
			batch := h.nextUnreleased()
			if batch == nil {
				return
			}
			served = h.releaseAgain(h.open, batch)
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

// releaseAgain reports whether every release has had a final result.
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
