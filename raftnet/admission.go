package raftnet

import (
	"context"
	"sync"
	"time"

	"github.com/leasenode/leasenode/internal/base/flow"
	"github.com/leasenode/leasenode/lease"
)

const (
	// An acquire within takeoverTime after the end of the key's previous lease only replaces that lease, and
	// adds no load. It is admitted until the saturation reaches shedSaturation. At that point the cluster
	// has more leases than it can renew, and must lose some.
	takeoverTime   = 10 * time.Second
	shedSaturation = 3
	// The retries of rejected callers are scheduled retrySpacing apart, within these limits.
	retrySpacing                 = 500 * time.Microsecond
	minRetryAfter, maxRetryAfter = time.Second, 30 * time.Second
)

// admission rejects new leases while renewals saturate the cluster. It is safe for concurrent use.
//
// Saturation is the load of renewals as a multiple of its limit, so the cluster is saturated from 1 on.
// [renewalLoad] measures it.
type admission struct {
	*replica
	load    *renewalLoad
	waits   *waitQueues
	retries retrySchedule
}

// admit returns a [*lease.ExhaustedError] if an acquire of key would add a lease to a saturated cluster.
//
// The acquire of a held key adds none, so the retry of a granted acquire gets its grant. A rejection
// says nothing about an earlier attempt that is still in flight: see [lease.KeepUnknown].
func (a *admission) admit(ctx context.Context, key string) error {
	saturation := a.load.saturationFor(flow.Of(ctx))
	if saturation < 1 {
		return nil
	}

	now, isLeader := a.Reading()
	if !isLeader || a.waits.has(key) {
		return nil
	}

	view, err := a.cfg.FSM.Get(key)
	r := view.Record
	takeover := r.Epoch > 0 && now.Sub(r.LeaseUntil) < takeoverTime && saturation < shedSaturation
	addsLease := err == nil && r.ExpiredAt(now) && !takeover
	if !addsLease {
		return nil
	}

	a.cfg.Metrics.rejected.Inc()
	held := a.cfg.FSM.EventLog().Held()
	retryAfter := a.retries.next()
	return &lease.ExhaustedError{
		Resource:   "leases while the cluster is saturated",
		Limit:      uint64(held),
		RetryAfter: retryAfter,
	}
}

// retrySchedule spreads the retries of rejected acquires. With a fixed delay, rejecting many callers
// would itself overload the leader. It is safe for concurrent use.
type retrySchedule struct {
	mu   sync.Mutex
	last time.Time
}

// next returns the delay for one more caller.
func (s *retrySchedule) next() time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	untilLastRetry := max(s.last.Sub(now), 0)
	delay := min(untilLastRetry+retrySpacing, maxRetryAfter)
	s.last = now.Add(delay)
	return max(delay, minRetryAfter).Round(time.Millisecond)
}
