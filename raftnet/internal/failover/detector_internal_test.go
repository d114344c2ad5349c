package failover

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestDetectorIgnoresLocalPause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := New(Config{})
		l := &link{responseDueAt: time.Now()}
		d.links["leader"] = l
		time.Sleep(time.Second)
		d.excludePauseLocked(time.Second)
		if l.silence() != 0 {
			t.Errorf("silence after a local pause = %v, want 0", l.silence())
		}
	})
}
