//go:build unix && !linux

package supervisor

import (
	"os"
	"os/signal"
	"syscall"
	"time"
)

// Raise kills this process with sig if the Go runtime permits that, and otherwise returns.
func Raise(sig syscall.Signal) {
	switch sig {
	case syscall.SIGHUP, syscall.SIGINT, syscall.SIGTERM, syscall.SIGKILL:
		signal.Reset(sig)
		_ = syscall.Kill(os.Getpid(), sig)
		time.Sleep(time.Second) // another thread may handle the signal
	}
}

// suspend does nothing: os/signal cannot restore the default action of SIGTSTP.
func suspend(int) {}

// readSignals returns the empty set: there is no /proc.
func readSignals(int, string) signalSet { return 0 }

// startIdle returns nil: the pending signals of another process cannot be read.
func startIdle() *os.Process { return nil }
