package raftnet

import (
	"context"
	"sync"
	"time"

	"github.com/leasenode/leasenode/internal/base/flow"
	"github.com/leasenode/leasenode/lease"
)

// This file protects existing leases from overload. Every lease has to be renewed, so a leader that granted
// more than it can renew would let leases expire at random. [Node.Propose] and [Node.Wait] therefore pass each
// acquire to admit first.
//
// The measure of overload is the "saturation": see saturation.go. The cluster is saturated from 1 on.

const (
	// A takeover is an acquire within takeoverTime after the end of the key's previous lease. It only replaces
	// that lease, so a saturated cluster still admits it.
	takeoverTime = 10 * time.Second
	// At a saturation of shedSaturation or more, takeovers are rejected too. The cluster then has more leases than it
	// can renew, and must lose some.
	shedSaturation = 3
	// The limits of a rejected caller's delay.
	minRetryAfter, maxRetryAfter = time.Second, 30 * time.Second
)

// admission rejects new leases while renewals saturate the cluster. It is safe for concurrent use.
type admission struct {
	*replica
	waits   *waitQueues
	retries retrySchedule
}

// admit returns a [*lease.ExhaustedError] if an acquire of key would add a lease to a saturated cluster.
//
// The acquire of a held key adds no lease, and is admitted. So a client that has missed the response with its grant can
// retry to get it. But while its first attempt is still in flight, the key is not yet held. The retry can then be
// rejected, although the first attempt later succeeds: see [protocol.KeepUnknown].
func (a *admission) admit(ctx context.Context, key string) error {
	saturation := a.load.saturationFor(flow.Of(ctx))
	if saturation < 1 {
		return nil
	}

	// Whether a lease has expired depends on the cluster clock, which only the leader can read.
	now, isLeader := a.Reading()
	if !isLeader {
		return nil
	}
	if a.waits.has(key) { // the key goes to one of its waiters in any case, so this acquire adds no lease
		return nil
	}

	view, err := a.cfg.FSM.Get(key)
	r := view.Record
	knownToBeFree := err == nil && r.ExpiredAt(now)
	everGranted := r.Epoch > 0
	isTakeover := everGranted && now.Sub(r.LeaseUntil) < takeoverTime
	admitsTakeovers := saturation < shedSaturation
	if !knownToBeFree || (isTakeover && admitsTakeovers) {
		return nil
	}

	a.cfg.Metrics.rejected.Inc()
	leasesHeld := a.cfg.FSM.EventLog().Held()
	retryAfter := a.retries.next(a.load.retrySpacing())
	return &lease.ExhaustedError{
		Resource:   "leases while the cluster is saturated",
		Limit:      uint64(leasesHeld),
		RetryAfter: retryAfter,
	}
}

// retrySchedule spreads the retries of rejected acquires. With a fixed delay, rejecting many callers
// would itself overload the leader. It is safe for concurrent use.
type retrySchedule struct {
	mu   sync.Mutex
	last time.Time // the time of the latest retry that was scheduled
}

// next returns the delay for one more caller, who retries spacing after the previous one. For example, if 5,000 callers
// are rejected at once with a spacing of 2 ms, the first 500 get the minimum of 1 s, and the last gets 10 s.
func (s *retrySchedule) next(spacing time.Duration) time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	untilLastRetry := max(s.last.Sub(now), 0)
	delay := min(untilLastRetry+spacing, maxRetryAfter)
	s.last = now.Add(delay)
	return max(delay, minRetryAfter).Round(time.Millisecond)
}
