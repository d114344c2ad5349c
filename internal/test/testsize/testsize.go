// Package testsize scales tests down under -short.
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
