package raftnet_test

import (
	"errors"
	"testing"

	"github.com/leasenode/leasenode/lease"
)

func TestUnsupportedOperationIsRejected(t *testing.T) {
	inBubble(t, 3, func(t *testing.T, _ *cluster, l *member, followers []*member) {
		mutations := []lease.Mutation{{Op: lease.OpRestore + 1, Key: "k"}}
		_, err := l.Propose(t.Context(), mutations)
		if _, ok := errors.AsType[*lease.NotSupportedError](err); !ok {
			t.Errorf("leader: %v", err)
		}
		if _, err := followers[0].Propose(t.Context(), mutations); !errors.Is(err, lease.ErrUnavailable) {
			t.Errorf("follower, whose settings may be stale: %v", err)
		}
	})
}
