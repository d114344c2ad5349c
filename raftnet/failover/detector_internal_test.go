package failover

import (
	"testing"
	"time"

	"github.com/leasenode/leasenode/internal/bubble"
)

func TestThisNodesOwnPauseIsNotSilence(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		d := New(Config{MinSilence: 300 * time.Millisecond})
		l := &link{sentAt: time.Now(), waitingSince: time.Now()}
		d.links["leader"] = l
		time.Sleep(10 * time.Second)
		d.discountLocked(10 * time.Second)
		if threshold := d.thresholdLocked(l); !d.responsiveLocked(l) || threshold != 600*time.Millisecond {
			t.Errorf("silence %v, threshold %v", l.silence(), threshold)
		}
		time.Sleep(600 * time.Millisecond)
		if d.responsiveLocked(l) {
			t.Error("one pause has disabled the detector")
		}
	})
}
