package raftnet_test

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/lease"
)

// After a restore, the cluster grants nothing until the old leases have expired. This wait, the hold-off, must count
// from the end of the restore. A cluster without leases does not advance its state machine's clock, so the test leaves
// it idle before each step, and checks that the idle time does not count toward the hold-off.
func TestHoldOffStartsWhenTheRestoreEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const holdOff = time.Minute
		c := openCluster(t, 1)
		defer c.close()
		l := c.leader()
		for _, step := range []fsm.RestoreStep{
			{ID: "r", Begin: &fsm.RestoreBegin{BaseEpoch: 9, Settings: fsm.DefaultSettings(), HoldOff: holdOff}},
			{ID: "r"}, // finishes the restore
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
