package raftnet_test

import (
	"errors"
	"testing"
	"time"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/test/bubble"
	"github.com/leasenode/leasenode/lease"
)

// Without leases, nothing advances the state machine's clock. The time that a cluster has been idle
// must not count toward the hold-off.
func TestHoldOffStartsWhenTheRestoreEnds(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		const holdOff = time.Minute
		c := openCluster(t, 1)
		defer c.close()
		l := c.leader()
		for _, step := range []fsm.RestoreStep{
			{ID: "r", Begin: &fsm.RestoreBegin{BaseEpoch: 9, Settings: fsm.DefaultSettings(), HoldOff: holdOff}},
			{ID: "r"},
		} {
			time.Sleep(2 * holdOff)
			if _, err := l.Restore(t.Context(), fsm.EncodeRestoreStep(step)); err != nil {
				t.Fatal(err)
			}
		}
		time.Sleep(holdOff - time.Second)
		if _, err := l.do(acquire("k", "o", time.Minute)); !errors.As(err, new(*lease.RestoringError)) {
			t.Fatalf("acquire in the last second of the hold-off returned %v, want a RestoringError", err)
		}
		time.Sleep(time.Second)
		l.mustDo(t, acquire("k", "o", time.Minute))
	})
}
