//go:build !unix

package connlimit

// Descriptors returns 0: this system has no such limit.
func Descriptors() int { return 0 }
