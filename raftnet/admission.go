package raftnet

import (
	"context"
	"sync"
	"time"

	"github.com/leasenode/leasenode/internal/base/flow"
	"github.com/leasenode/leasenode/lease"
)

const (
	// takeoverTime is how long after a lease expires its successor does not count as new load.
	takeoverTime = 10 * time.Second
	// The retries of rejected callers are scheduled retrySpacing apart, within these limits.
	retrySpacing                 = 500 * time.Microsecond
	minRetryAfter, maxRetryAfter = time.Second, 30 * time.Second
)

// admit returns a [*lease.ExhaustedError] if an acquire of key would add a lease to a saturated cluster.
//
// The acquire of a held key adds none, so the retry of a granted acquire gets its grant. A rejection
// says nothing about an earlier attempt that is still in flight: see [lease.KeepUnknown].
func (n *Node) admit(ctx context.Context, key string) error {
	if n.load.saturationFor(flow.Of(ctx)) < 1 {
		return nil
	}
	now, isLeader := n.Reading()
	if !isLeader || n.waits.has(key) {
		return nil
	}
	view, err := n.cfg.FSM.Get(key)
	r := view.Record
	takeover := r.Epoch > 0 && now.Sub(r.LeaseUntil) < takeoverTime && !n.load.fallsBehind()
	if adds := err == nil && r.ExpiredAt(now) && !takeover; !adds {
		return nil
	}
	n.cfg.Metrics.rejected.Inc()
	return &lease.ExhaustedError{
		Resource: "leases while the cluster is saturated", Limit: uint64(n.cfg.FSM.EventLog().Held()), RetryAfter: n.retries.next(),
	}
}

// has reports whether key has waiters.
func (qs *waitQueues) has(key string) bool {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	return qs.keys[key] != nil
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
	delay := min(max(s.last.Sub(now), 0)+retrySpacing, maxRetryAfter)
	s.last = now.Add(delay)
	return max(delay, minRetryAfter).Round(time.Millisecond)
}
