//go:build unix

package node

import "syscall"

// descriptorLimit returns the soft RLIMIT_NOFILE, which Go has raised to the hard limit, or 0 if it
// is unknown.
func descriptorLimit() int {
	var limit syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
		return 0
	}
	return int(min(limit.Cur, maxDescriptors))
}
