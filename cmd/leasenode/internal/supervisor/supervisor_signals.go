//go:build unix

package supervisor

import (
	"os"
	"syscall"
	"time"
)

// This file makes signals and job control work for the command as if the shell had started it directly. In fact, the
// shell starts "lock" (the process of leasenode lock), which starts the "guard" (this process), which starts the user's
// command.
//
// Lock and the command are in different process groups, and only one group at a time is in the terminal's
// "foreground". That group receives Ctrl-C (SIGINT) and Ctrl-Z (SIGTSTP). A process of any other group is
// stopped with SIGTTIN or SIGTTOU when it needs the terminal. So the guard passes the foreground between the
// two groups.

// signalForwarder passes signals and the terminal to the command. Only the guard's event loop uses it.
type signalForwarder struct {
	tree   *processTree
	toLock *os.File

	terminal      terminal
	wantsTerminal bool           // the command gets the foreground as soon as lock has it
	reportedStop  syscall.Signal // the last signal reported as suspending the command; repeats are not reported
	killedByCtrlC bool           // Ctrl-C has killed the command without reaching the group of lock

	probe     probe               // an idle child that shows whether a signal was sent to every process
	forwarded [maxSignal + 1]bool // the signals that lock has received
}

// begin must follow the start of the command.
func (s *signalForwarder) begin() {
	s.wantsTerminal = isInteractive()
	s.offerTerminal()
	// A signal that reaches the probe is not forwarded, because the command is assumed to have it too. That holds
	// only if the probe starts after the command.
	s.probe.start()
}

// poll must be called in every round of the event loop.
func (s *signalForwarder) poll(now time.Duration) {
	// The user may have moved lock to the foreground, which the command should then get. No signal announces that
	// for a running job in bash.
	s.offerTerminal()
	s.probe.poll(now)
}

// end gives the terminal back to lock, together with a Ctrl-C that lock has missed.
func (s *signalForwarder) end() {
	s.terminal.reclaim()
	if s.killedByCtrlC {
		message{kind: msgCtrlC}.send(s.toLock)
	}
}

// forward handles msgSignal and msgGroupSignal.
func (s *signalForwarder) forward(m message, now time.Duration) {
	sig := syscall.Signal(m.number)
	// Find out who has the signal already, so that no process gets it twice. msgSignal means only lock, and
	// msgGroupSignal its whole process group. If the guard's probe, which is outside that group, has it too, it
	// was sent to every process.
	everywhere := s.probe.take(sig, now)
	switch {
	case m.kind == msgSignal:
		s.deliver(sig, scopeProcess)
	case everywhere:
		s.deliver(sig, scopeAll)
	default:
		s.deliver(sig, scopeGroup)
	}
}

// deliver passes on a signal that lock has received. Its scope says whether it was sent to lock alone, to lock's
// process group, or to every process. It then goes, respectively, to the command's main process, to the command's
// group, or nowhere.
func (s *signalForwarder) deliver(sig syscall.Signal, to scope) {
	s.forwarded[sig] = true
	if isStopRequest(sig) {
		s.tree.noteStopRequest(sig, to)
	}
	isTerminalAccess := sig == syscall.SIGTTIN || sig == syscall.SIGTTOU
	switch {
	case sig == syscall.SIGCONT:
		// The shell has resumed lock, perhaps in the foreground, which an interactive command should then get.
		s.wantsTerminal = isInteractive()
		continued := s.offerTerminal()
		if !continued && to != scopeAll {
			s.tree.signalGroup(sig)
		}
	case to == scopeAll: // the command has already received it
	case to == scopeGroup && s.terminal.exists() && isTerminalAccess:
		// Another process of lock's group needs the terminal, such as the pager in "leasenode lock ... | less".
		if s.terminal.foreground() == s.tree.group {
			s.terminal.give(s.terminal.lockGroup)
		}
	case to == scopeGroup:
		s.tree.signalGroup(sig)
	default:
		s.tree.signalCommand(sig)
	}
}

// handleDeath handles a command that sig has killed. A SIGINT that lock did not forward, while the command had the
// terminal, is taken for Ctrl-C.
func (s *signalForwarder) handleDeath(sig syscall.Signal) {
	s.killedByCtrlC = sig == syscall.SIGINT && !s.forwarded[sig] && s.terminal.foreground() == s.tree.group
	if s.killedByCtrlC {
		s.tree.noteStopRequest(sig, scopeGroup)
	}
}

// handleStop handles a command that sig has stopped. After Ctrl-Z, lock must stop too, because the shell
// watches only lock, and would otherwise not show its prompt.
func (s *signalForwarder) handleStop(sig syscall.Signal) {
	inForeground := s.terminal.foreground() == s.tree.group
	switch {
	case sig == syscall.SIGTSTP && s.forwarded[sig]:
		// The signal came through lock, which has caught it. Now lock alone has to stop.
		s.forwarded[sig] = false
		message{kind: msgSuspend, number: int64(os.Getppid())}.send(s.toLock)
		return
	case sig == syscall.SIGTSTP && inForeground:
		// Ctrl-Z has reached only the command. Lock's whole process group has to stop.
		message{kind: msgSuspend, number: ownGroup}.send(s.toLock)
		return
	case sig != syscall.SIGSTOP && inForeground:
		// The command used the terminal just before it got the foreground, so it can continue.
		s.tree.signalGroup(syscall.SIGCONT)
		return
	}

	// If the command needs the terminal, try to give it the foreground. If it stays stopped, notify the user.
	s.wantsTerminal = sig == syscall.SIGTTIN || sig == syscall.SIGTTOU
	continued := s.offerTerminal()
	if !continued && sig != s.reportedStop {
		s.reportedStop = sig
		message{kind: msgStopped, number: int64(sig)}.send(s.toLock)
	}
}

// offerTerminal gives the command the terminal's foreground, if the command wants it and lock has it.
// That also continues a stopped command.
func (s *signalForwarder) offerTerminal() (given bool) {
	if !s.wantsTerminal || !s.tree.hasGroup() || s.terminal.foreground() != s.terminal.lockGroup {
		return false
	}
	s.wantsTerminal = false
	s.terminal.give(s.tree.group)
	return true
}
