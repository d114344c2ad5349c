//go:build unix && !linux

package supervisor

import (
	"os"
	"os/signal"
	"syscall"
	"time"
)

// This file has the fallbacks for Unix systems other than Linux. signals_linux.go has the full versions.

// Raise kills this process with sig if the Go runtime permits that, and otherwise returns.
func Raise(sig syscall.Signal) {
	switch sig {
	case syscall.SIGHUP, syscall.SIGINT, syscall.SIGTERM, syscall.SIGKILL:
		signal.Reset(sig)
		_ = syscall.Kill(os.Getpid(), sig)
		time.Sleep(time.Second) // another thread may handle the signal
	}
}

// suspend would stop this process, as Ctrl-Z does. Here it does nothing, because
// os/signal cannot restore the default action of SIGTSTP.
func suspend(int) {}

// readSignals would read a set of signals from /proc/PID/status. Here it returns the empty set, as there is no /proc.
func readSignals(int, string) signalSet { return 0 }

// startIdle would start an idle child, whose pending signals show whether a signal was sent to more than one process.
// Here it returns nil, because the pending signals of another process cannot be read.
func startIdle() *os.Process { return nil }
