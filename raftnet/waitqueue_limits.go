package raftnet

import (
	"maps"
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// This file limits the number of waiters, which are acquires that queue at the leader for a held key. There are limits
// for each key, and for each "flow": all the traffic of one client, which is known by its identity or its address.

// waiterRetryDelay is the retry delay of a waiter that is rejected for a limit.
const waiterRetryDelay = time.Second

// waiterCounts counts the waiters of all keys. waitQueues.mu guards it, but total can be read without the lock.
type waiterCounts struct {
	total  atomic.Int64
	byFlow map[string]int // only the flows that have waiters
}

func (c *waiterCounts) add(flowName string) {
	c.total.Add(1)
	c.byFlow[flowName]++
}

func (c *waiterCounts) remove(flowName string) {
	c.total.Add(-1)
	c.byFlow[flowName]--
	if c.byFlow[flowName] == 0 {
		delete(c.byFlow, flowName)
	}
}

func (c *waiterCounts) reset() {
	c.total.Store(0)
	clear(c.byFlow)
}

// checkLimitsLocked returns a [*lease.ExhaustedError] unless the flow named from may add a waiter for the
// request lp.
func (qs *waitQueues) checkLimitsLocked(from string, lp protocol.Poll) error {
	own := qs.counts.byFlow[from]
	q := qs.keys[lp.Mutation.Key]
	// A flow gets half of what the other flows leave free, rounded up, so that some is left for the next flow.
	// Of 100,000 waiters, the first flow can have 50,000, and the second then 25,000.
	others := int(qs.counts.total.Load()) - own
	share := (protocol.MaxWaiters - others + 1) / 2
	switch {
	case lp.WaiterQuota > 0 && own >= lp.WaiterQuota:
		return &lease.ExhaustedError{
			Quota:      lease.QuotaWaiters,
			Resource:   "waiters of this identity",
			Limit:      uint64(lp.WaiterQuota),
			RetryAfter: waiterRetryDelay,
		}
	case own >= share:
		return &lease.ExhaustedError{
			Resource:   "waiters in this client's share",
			Limit:      uint64(share),
			RetryAfter: waiterRetryDelay,
		}
	case q != nil && len(q.waiters) >= protocol.MaxWaitersPerKey:
		return &lease.ExhaustedError{
			Resource:   "waiters for one key",
			Limit:      protocol.MaxWaitersPerKey,
			Key:        q.key,
			RetryAfter: waiterRetryDelay,
		}
	}
	return nil
}

func (qs *waitQueues) waitersByFlow() map[string]int {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	return maps.Clone(qs.counts.byFlow)
}
