// Package bubble runs a test in a bubble of testing/synctest without crashing the race detector.
//
// In Go 1.26 the timers of a bubble share one context of the race detector. If two threads fire
// such timers at once, the detector ends the program with "ThreadSanitizer: CHECK failed" or a
// segmentation fault (see golang/go#78156). On one thread it still reports data races, since it
// looks for accesses that nothing orders, not for those that happen at one instant.
//
// It is for tests only. They call [Test] in place of [synctest.Test], and the rest of synctest as
// usual.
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
	if l.bubbles++; l.bubbles == 1 {
		l.before = runtime.GOMAXPROCS(1)
	}
}

func (l *threadLimit) restore() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.bubbles--; l.bubbles == 0 {
		runtime.GOMAXPROCS(l.before)
	}
}
