package holder

import (
	"maps"
	"time"
)

// unreleased has the leases that have ended locally but may remain at the store, for Shutdown to
// release: those that were evicted, and those whose release is unconfirmed. The holder's mutex
// guards it.
type unreleased struct {
	expiry  map[*Lease]time.Duration
	pruneAt int // the size at which expired leases are next dropped
}

// prune drops the leases that have expired at now.
func (u *unreleased) prune(now time.Duration) {
	maps.DeleteFunc(u.expiry, func(_ *Lease, expiry time.Duration) bool { return expiry <= now })
	u.pruneAt = 2 * len(u.expiry)
}

// trackLocked updates the entry of l, which has ended locally.
func (l *Lease) trackLocked() {
	h, now := l.holder, l.holder.clock.Monotonic()
	h.mu.Lock()
	defer h.mu.Unlock()
	u := &h.unreleased
	if l.ended || h.closed {
		delete(u.expiry, l)
		return
	}
	if len(u.expiry) >= u.pruneAt {
		u.prune(now)
	}
	u.expiry[l] = now + h.timing.ttl
}
