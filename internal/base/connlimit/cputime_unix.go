//go:build unix

package connlimit

import (
	"syscall"
	"time"
)

// processCPUTime returns the CPU time that all threads of this process have used.
func processCPUTime() time.Duration {
	var usage syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &usage) // fails only for invalid arguments
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}
