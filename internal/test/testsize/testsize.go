// Package testsize lets a test do less under -short, as in "make test", than in "make test-long".
//
// It is for tests only. The short size has to reach the same code as the long one: fewer rounds,
// seeds or callers, and never less than a limit that the test is about.
package testsize

import "testing"

// Pick returns long, or short under -short. Call it while tests run, not before.
func Pick[T any](long, short T) T {
	if testing.Short() {
		return short
	}
	return long
}
