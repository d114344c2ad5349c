//go:build unix

package connlimit

import "syscall"

// Descriptors returns the soft RLIMIT_NOFILE, which Go has raised to the hard limit, or 0 if it
// is unknown.
func Descriptors() int {
	var limit syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
		return 0
	}
	return int(min(limit.Cur, maxDescriptors))
}
