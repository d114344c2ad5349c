//go:build unix

package supervisor

import (
	"context"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"
)

const maxSignal = 64

// signalSet has bit n-1 set for signal n, as in /proc/PID/status.
type signalSet uint64

func (s signalSet) has(sig syscall.Signal) bool { return s>>(sig-1)&1 != 0 }

// all iterates over the signals in s.
func (s signalSet) all(yield func(syscall.Signal) bool) {
	for sig := syscall.Signal(1); sig <= maxSignal; sig++ {
		if s.has(sig) && !yield(sig) {
			return
		}
	}
}

// Signals receives the signals of lock in every phase. The zero value receives none.
type Signals struct {
	ignored     signalSet      // the signals that were ignored at startup, as under nohup
	early       chan os.Signal // receives SIGINT and SIGTERM before Subscribe
	received    chan os.Signal // receives all signals after Subscribe
	hadTerminal bool           // there was a controlling terminal at the time of Subscribe
}

// NewSignals must be called before any other use of os/signal. It records which signals are
// ignored, and keeps a SIGINT or SIGTERM that arrives before [Signals.Subscribe] or stop.
func NewSignals() (s Signals, stop func()) {
	s = Signals{
		ignored:  readSignals(os.Getpid(), "SigIgn"),
		early:    make(chan os.Signal, 2),
		received: make(chan os.Signal, maxSignal),
	}
	for _, sig := range []syscall.Signal{syscall.SIGHUP, syscall.SIGINT} { // known without /proc
		if signal.Ignored(sig) {
			s.ignored |= 1 << (sig - 1)
		}
	}
	signal.Notify(s.early, syscall.SIGINT, syscall.SIGTERM)
	return s, func() { signal.Stop(s.early) }
}

// Subscribe catches signals until the process exits. That includes ignored ones, for which the
// command may install a handler.
func (s *Signals) Subscribe() {
	if s.received == nil {
		return
	}
	catchSignals(s.received)
	s.hadTerminal = hasTerminal()
	if !s.hadTerminal {
		signal.Notify(s.received, syscall.SIGTSTP, syscall.SIGTTIN, syscall.SIGTTOU)
	}
	signal.Stop(s.early)
	for len(s.early) > 0 {
		sig := <-s.early
		s.received <- sig
	}
}

// Terminator returns signals that are independent of this process, and a function that adds a SIGTERM.
func Terminator() (s *Signals, terminate func()) {
	s = &Signals{received: make(chan os.Signal, 1)}
	return s, sync.OnceFunc(func() { s.received <- syscall.SIGTERM })
}

// catchSignals subscribes c to the signals that are meant for the command.
func catchSignals(c chan<- os.Signal) {
	const everySignal = ^signalSet(0)
	for sig := range everySignal.all {
		switch sig {
		case syscall.SIGCHLD, syscall.SIGPIPE, syscall.SIGURG: // caused by this process itself
		case syscall.SIGTSTP, syscall.SIGTTIN, syscall.SIGTTOU: // see jobControl
		default:
			signal.Notify(c, sig)
		}
	}
}

// AwaitStop returns the first signal that tells a waiting lock to give up, or 0 when ctx ends.
func (s *Signals) AwaitStop(ctx context.Context) syscall.Signal {
	for {
		select {
		case received := <-s.received:
			if sig := signalNumber(received); s.endsWait(sig) {
				return sig
			}
		case <-ctx.Done():
			return s.pendingStop()
		}
	}
}

// pendingStop is like AwaitStop, but considers only the signals that have already arrived.
func (s *Signals) pendingStop() syscall.Signal {
	for range len(s.received) {
		sig := signalNumber(<-s.received)
		if s.endsWait(sig) {
			return sig
		}
	}
	return 0
}

// endsWait reports whether sig cancels a command that has not started. Signals with which services
// are reloaded or controlled do not.
func (s *Signals) endsWait(sig syscall.Signal) bool {
	if s.ignored.has(sig) {
		return false
	}
	switch sig {
	case syscall.SIGHUP:
		// SIGHUP is a request to reload, unless the terminal has really hung up.
		if !s.hadTerminal {
			return false
		}
		time.Sleep(100 * time.Millisecond) // a shell signals its jobs before it gives up the terminal
		return !hasTerminal()
	case syscall.SIGABRT, syscall.SIGALRM, syscall.SIGXCPU:
		return true
	}
	return isStopRequest(sig)
}

// isStopRequest reports whether sig conventionally asks a process to shut down.
func isStopRequest(sig syscall.Signal) bool {
	return sig == syscall.SIGTERM || sig == syscall.SIGINT || sig == syscall.SIGQUIT
}

func signalNumber(s os.Signal) syscall.Signal {
	sig, _ := s.(syscall.Signal) // os/signal delivers no other type
	return sig
}
