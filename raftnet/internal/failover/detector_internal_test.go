package failover

import (
	"testing"
	"time"

	"github.com/leasenode/leasenode/internal/test/bubble"
)

func TestDetectorIgnoresLocalPause(t *testing.T) {
	for pause, want := range map[time.Duration]time.Duration{time.Second: 600 * time.Millisecond, time.Minute: 300 * time.Millisecond} {
		bubble.Test(t, func(t *testing.T) {
			d := New(Config{MinSilence: 300 * time.Millisecond})
			l := &link{sentAt: time.Now(), waitingSince: time.Now()}
			d.links["leader"] = l
			time.Sleep(pause)
			d.discountLocked(pause)
			if threshold := d.thresholdLocked(l); !d.responsiveLocked(l) || threshold != want {
				t.Errorf("after a pause of %v: silence %v, threshold %v; want a responsive link and threshold %v", pause, l.silence(), threshold, want)
			}
		})
	}
}
