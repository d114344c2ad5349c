package raftnet_test

import (
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasenode/leasenode/internal/protocol"
)

// Few large log entries are cheaper than many small ones. So while one entry is uncommitted, the leader proposes a
// second only if it has at least as many mutations. A smaller batch waits, and grows. At most two entries are in
// flight.
//
// Each case keeps an entry of 10 mutations from committing, makes more calls, and counts the entries of them all.
func TestSmallBatchIsNotPipelined(t *testing.T) {
	withIdleCluster(t, 3, func(t *testing.T, c *cluster, l *member, followers []*member) {
		const large = 10
		var calls sync.WaitGroup
		n := 0
		// propose starts a call with that many mutations, and waits until the leader has queued or proposed them.
		propose := func(mutations int) {
			var batch []protocol.Mutation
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
			{mutations: []int{1, 1, 1}, entries: 2},         // of 10 and 3 mutations
			{mutations: []int{large, 1}, entries: 3},        // 10, 10 and 1
			{mutations: []int{1, large - 1, 1}, entries: 3}, // 10, 10 and 1
			{mutations: []int{large, large, 1}, entries: 3}, // 10, 10 and 11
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
