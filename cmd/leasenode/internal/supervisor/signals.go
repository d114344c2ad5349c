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

// This file decides which signals the process of "leasenode lock", called lock below, catches. While it waits for its
// key, a signal either ends the wait or is dropped; see endsWait. Once the command runs, [Command.Run] reads the same
// channel, and forwards every signal.

// maxSignal is the highest signal number.
const maxSignal = 64

// The fields of /proc/PID/status that are passed to readSignals.
const (
	ignoredSignals = "SigIgn"
	pendingSignals = "ShdPnd"
)

// signalSet has bit n-1 set for signal n, as in /proc/PID/status.
type signalSet uint64

func (s signalSet) has(sig syscall.Signal) bool { return (s>>(sig-1))&1 != 0 }

// all iterates over the signals in s.
func (s signalSet) all(yield func(syscall.Signal) bool) {
	for sig := syscall.Signal(1); sig <= maxSignal; sig++ {
		if s.has(sig) && !yield(sig) {
			return
		}
	}
}

// Signals receives the signals that are sent to lock. The zero value receives none.
type Signals struct {
	ignored     signalSet      // the signals that were ignored at startup, as under nohup
	early       chan os.Signal // receives SIGINT and SIGTERM before Subscribe
	received    chan os.Signal // receives all signals after Subscribe
	hadTerminal bool           // there was a controlling terminal at the time of Subscribe
}

// NewSignals records which signals the process has inherited as ignored, so that the command can inherit them too.
// Catching a signal erases that information, so call it before any other use of os/signal.
//
// Until stop() is called, it also buffers SIGINT and SIGTERM, for [Signals.Subscribe] to deliver later.
func NewSignals() (s Signals, stop func()) {
	s = Signals{
		ignored:  readSignals(os.Getpid(), ignoredSignals),
		early:    make(chan os.Signal, 2),
		received: make(chan os.Signal, maxSignal),
	}
	// On a platform without /proc, the Go runtime knows about these two at least.
	for _, sig := range []syscall.Signal{syscall.SIGHUP, syscall.SIGINT} {
		if signal.Ignored(sig) {
			s.ignored |= 1 << (sig - 1)
		}
	}
	signal.Notify(s.early, syscall.SIGINT, syscall.SIGTERM)
	return s, func() { signal.Stop(s.early) }
}

// Subscribe starts to catch signals, until the process exits. It catches even those that were inherited as
// ignored, because the command may install a handler for them.
func (s *Signals) Subscribe() {
	if s.received == nil {
		return
	}
	catchSignals(s.received)
	// With a terminal, the next three signals suspend a job, as Ctrl-Z does, and [jobControl] handles them.
	// Without one, they are forwarded like any other.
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

// Terminator returns Signals that receive nothing from the operating system, only a SIGTERM when terminate() is called.
// The proxy uses it to decide by itself when its application has to stop.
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

// endsWait reports whether sig makes lock give up before the command has started. A signal that would only make a
// service reload, such as SIGUSR1, does not: a standby that waits for the key should keep waiting.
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
		// At a hangup, a shell signals its jobs first, and gives up the terminal afterward. Allow it time for
		// that.
		time.Sleep(100 * time.Millisecond)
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
