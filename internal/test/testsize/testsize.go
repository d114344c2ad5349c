// Package testsize divides the tests between "make test", which passes -short, and "make test-full".
//
// The short size must cover the same code as the long one. Reduce rounds, seeds or callers, but
// never below a limit that the test exercises.
package testsize

import "testing"

// Pick returns long, or short under -short. Call it while tests run, not before.
func Pick[T any](long, short T) T {
	if testing.Short() {
		return short
	}
	return long
}

// Full skips the test under -short, because it is slow or its result depends on the machine's speed. Call it outside
// synctest.Test. CI recognizes the message, and fails on a skip with any other.
func Full(t testing.TB, reason string) {
	t.Helper()
	if testing.Short() {
		t.Skip("left to make test-full: " + reason)
	}
}
