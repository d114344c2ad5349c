package bubble

import (
	"runtime"
	"sync"
	"testing"
	"time"
)

// With synctest.Test instead of Test, this crashes the race detector on two processors.
func TestSimultaneousTimers(t *testing.T) {
	Test(t, func(*testing.T) {
		var receivers sync.WaitGroup
		for range 8 {
			receivers.Go(func() {
				for range 20_000 {
					<-time.After(0)
				}
			})
		}
		receivers.Wait()
	})
}

func TestThreadLimitIsRestoredAfterLastBubble(t *testing.T) {
	const procs = 3
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(procs))
	var l threadLimit
	l.limit()
	l.limit()
	l.restore()
	if n := runtime.GOMAXPROCS(0); n != 1 {
		t.Errorf("%d threads while a bubble runs, want 1", n)
	}
	l.restore()
	if n := runtime.GOMAXPROCS(0); n != procs {
		t.Errorf("%d threads after the last bubble, want %d", n, procs)
	}
}
