package raftnet_test

import (
	"testing"

	"github.com/leasenode/leasenode/raftnet"
)

func TestCommittedAfterCountsOnlyEntriesForTheStateMachine(t *testing.T) {
	withHeldKey(t, 1, func(t *testing.T, _ *cluster, l *member) {
		if err := raftnet.Raft(l.Node).Barrier(0).Error(); err != nil {
			t.Fatal(err)
		}
		applied, committed := l.fsm.AppliedIndex(), raftnet.Raft(l.Node).CommitIndex()
		if committed <= applied {
			t.Fatalf("the barrier is not the last entry: applied %d, committed %d", applied, committed)
		}
		for index, want := range map[uint64]bool{applied - 1: true, applied: false, committed + 1: false} {
			if got := l.CommittedAfter(index); got != want {
				t.Errorf("CommittedAfter(%d) = %v with applied index %d", index, got, applied)
			}
		}
	})
}
