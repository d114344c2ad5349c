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
	// fill checks that the flow can have exactly want waiters. Those that are already there are admitted again,
	// and count once.
	fill := func(from string, quota, want int) {
		t.Helper()
		for i := range want + 1 {
			m := lease.Mutation{Key: from + strconv.Itoa(i/100), RequestID: strconv.Itoa(i)}
			if _, err := qs.waiterForLocked(from, lease.Poll{Mutation: m, WaiterQuota: quota}); (lease.RetryAfter(err) > 0) != (i == want) {
				t.Fatalf("waiterForLocked(waiter %d of flow %s, limit %d) = %v, want a rejection only beyond the limit",
					i+1, from, want, err)
			}
		}
	}
	const noQuota = 0
	fill("a", noQuota, lease.MaxWaiters/2)
	fill("b", noQuota, lease.MaxWaiters/4)
	fill("c", 3, 3)
	fill("c", 1, 3) // a lower quota does not affect existing waiters

	// A waiter that leaves frees its place, and so does the end of the leadership.
	w := qs.keys["c0"].order[0]
	qs.leaveLineLocked(w)
	qs.forgetIfDoneLocked(w)
	fill("c", 3, 3)
	qs.close(lease.ErrUnavailable)
	fill("c", 3, 3)
}
