package raftnet

import (
	"strconv"
	"testing"
	"time"

	"github.com/leasenode/leasenode/lease"
)

func TestWaiterLimitsPerFlow(t *testing.T) {
	qs := newWaitQueues(t.Context(), newProposalQueue(1<<20), nil)
	qs.now = func() time.Duration { return 0 }
	// Waiters that are already there are admitted again, and count once.
	fill := func(from string, quota, want int) {
		t.Helper()
		for i := range want + 1 {
			m := lease.Mutation{Key: from + strconv.Itoa(i/100), RequestID: strconv.Itoa(i)}
			if _, err := qs.waiterFor(from, lease.Poll{Mutation: m, WaiterQuota: quota}); (lease.RetryAfter(err) > 0) != (i == want) {
				t.Fatalf("waiterFor(waiter %d of flow %s, limit %d) = %v, want a rejection only beyond the limit",
					i+1, from, want, err)
			}
		}
	}
	fill("a", 0, lease.MaxWaiters/2)
	fill("b", 0, lease.MaxWaiters/4)
	fill("c", 3, 3)
	fill("c", 1, 3)
	w := qs.keys["c0"].order[0]
	qs.remove(w)
	qs.forgetIfDone(w)
	fill("c", 3, 3)
	qs.close(lease.ErrUnavailable)
	fill("c", 3, 3)
}
