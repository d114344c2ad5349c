//go:build unix

package lockrun

import (
	"os"
	"os/signal"
	"syscall"
)

// Signals subscribes to the signals that lock forwards, until the returned function is called.
// Signals that were ignored at startup, as under nohup, remain ignored.
func Signals() (chan os.Signal, func()) {
	signals := make(chan os.Signal, 16)
	for _, s := range []os.Signal{syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP, syscall.SIGQUIT, syscall.SIGUSR1, syscall.SIGUSR2} {
		if !signal.Ignored(s) {
			signal.Notify(signals, s)
		}
	}
	return signals, func() { signal.Stop(signals) }
}

// SignalCode returns the exit code of a process terminated by s.
func SignalCode(s os.Signal) int {
	if number, ok := s.(syscall.Signal); ok {
		return ExitSignal + int(number)
	}
	return 1
}
