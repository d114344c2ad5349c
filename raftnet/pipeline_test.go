package raftnet_test

import (
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// While an entry is in flight, a second one is pipelined only if its batch is at least as large.
// A smaller batch waits until the first entry is done.
func TestSmallBatchIsNotPipelined(t *testing.T) {
	withIdleCluster(t, 3, func(t *testing.T, c *cluster, l *member, followers []*member) {
		const large = 10
		var calls sync.WaitGroup
		n := 0
		propose := func(mutations int) {
			var batch []lease.Mutation
			for range mutations {
				n++
				batch = append(batch, acquire(fmt.Sprint("k", n), "o", time.Minute))
			}
			calls.Go(func() {
				if _, err := l.Propose(t.Context(), batch); err != nil {
					t.Error(err)
				}
			})
			synctest.Wait()
		}
		for _, later := range []struct {
			mutations []int // the sizes of the calls that follow
			entries   uint64
		}{
			{[]int{1, 1, 1}, 2},
			{[]int{large, 1}, 3},
			{[]int{1, large - 1, 1}, 3},
			{[]int{large, large, 1}, 3},
		} {
			before := l.fsm.AppliedIndex()
			release := c.net.hold(link{l.id, followers[0].id}, link{l.id, followers[1].id})
			propose(large)
			for _, mutations := range later.mutations {
				propose(mutations)
			}
			release()
			calls.Wait()
			if used := l.fsm.AppliedIndex() - before; used != later.entries {
				t.Errorf("%d mutations, then %d: %d entries, want %d", large, later.mutations, used, later.entries)
			}
		}
	})
}
