// Package bubble runs testing/synctest bubbles without crashing the race detector.
//
// In Go 1.26, a bubble's timers share one race detector context. If two threads fire them
// concurrently, the process crashes with "ThreadSanitizer: CHECK failed" or a segmentation fault
// (golang/go#78156). The detector still finds races on a single thread, because it tracks
// happens-before order.
//
// Tests call [Test] instead of [synctest.Test], and use the rest of synctest as usual.
package bubble

import (
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
)

// Test is [synctest.Test]. Under the race detector, GOMAXPROCS is 1 while any bubble runs, also for
// the tests that run next to it. It is safe for parallel tests.
func Test(t *testing.T, f func(*testing.T)) {
	t.Helper()
	if raceDetector {
		threads.limit()
		defer threads.restore()
	}
	synctest.Test(t, f)
}

// threads belongs to the process, as GOMAXPROCS does.
var threads threadLimit

// threadLimit keeps GOMAXPROCS at 1 from the start of the first bubble to the end of the last.
type threadLimit struct {
	mu      sync.Mutex
	bubbles int
	before  int // GOMAXPROCS without bubbles
}

func (l *threadLimit) limit() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.bubbles++
	if l.bubbles == 1 {
		l.before = runtime.GOMAXPROCS(1)
	}
}

func (l *threadLimit) restore() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.bubbles--
	if l.bubbles == 0 {
		runtime.GOMAXPROCS(l.before)
	}
}
