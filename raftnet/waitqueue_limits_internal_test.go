package raftnet

import (
	"strconv"
	"testing"
	"time"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// One client (a "flow") must not take all the places in the leader's wait queues. It gets half of the places that the
// other clients leave free, or its quota if that is lower.
func TestWaiterLimitsPerFlow(t *testing.T) {
	qs := newWaitQueues(t.Context(), newProposalQueue(1<<20), nil)
	qs.now = func() time.Duration { return 0 }
	// fill adds want+1 waiters for the client from, and checks that only the last is rejected. It always uses the same
	// request IDs, so in a second call for a client, the waiters that are still queued count only once.
	fill := func(from string, quota, want int) {
		t.Helper()
		for i := range want + 1 {
			key := from + strconv.Itoa(i/100) // "a0", "a1" and so on, to stay below the limit for one key
			m := protocol.Mutation{Key: key, RequestID: strconv.Itoa(i)}
			_, err := qs.waiterForLocked(from, protocol.Poll{Mutation: m, WaiterQuota: quota})
			rejected := protocol.RetryAfter(err) > 0
			beyondLimit := i == want
			if rejected != beyondLimit {
				t.Fatalf("waiterForLocked(waiter %d of flow %s, limit %d) = %v, want a rejection only beyond the limit",
					i+1, from, want, err)
			}
		}
	}
	const noQuota = 0
	fill("a", noQuota, protocol.MaxWaiters/2)
	fill("b", noQuota, protocol.MaxWaiters/4)

	// "c" has a quota of 3. Lowering it to 1 does not remove the waiters that it already has.
	fill("c", 3, 3)
	fill("c", 1, 3)

	// A waiter that leaves frees its place.
	w := qs.keys["c0"].order[0]
	qs.leaveLineLocked(w)
	qs.deleteIfDoneLocked(w)
	fill("c", 3, 3)

	// The end of the leadership frees all places.
	qs.close(lease.ErrUnavailable)
	fill("c", 3, 3)
}
