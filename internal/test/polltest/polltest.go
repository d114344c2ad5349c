// Package polltest lets a test wait for a condition by polling.
//
// The first polls are a millisecond apart and later ones up to 20 ms, so a condition has to
// stay true once it is. The timeout does not interrupt a poll that blocks. In a bubble of
// testing/synctest, all times are the bubble's.
package polltest

import (
	"flag"
	"testing"
	"time"
)

const maxInterval = 20 * time.Millisecond

// Limit returns how long a test on the real clock waits for something that must happen: half of -timeout, so that the
// wait fails with its own message before the package does. A shorter limit would fail on a slow machine. Without a
// timeout, it is an hour. Call it while tests run, not before.
func Limit() time.Duration {
	if f := flag.Lookup("test.timeout"); f != nil {
		if timeout := f.Value.(flag.Getter).Get().(time.Duration); timeout > 0 {
			return timeout / 2
		}
	}
	return time.Hour
}

// Eventually polls until holds returns true. After timeout it fails the test, naming what
// it has waited for. Call it from the goroutine of the test.
func Eventually(t testing.TB, timeout time.Duration, what string, holds func() bool) {
	t.Helper()
	if !Until(timeout, holds) {
		t.Fatalf("not within %v: %s", timeout, what)
	}
}

// Until polls until holds returns true or timeout has passed, and returns the last result.
// It is for tests that have more to report than [Eventually] does.
func Until(timeout time.Duration, holds func() bool) bool {
	deadline := time.Now().Add(timeout)
	for interval := time.Millisecond; !holds(); interval = min(2*interval, maxInterval) {
		if time.Now().After(deadline) {
			return false
		}
		time.Sleep(interval)
	}
	return true
}
