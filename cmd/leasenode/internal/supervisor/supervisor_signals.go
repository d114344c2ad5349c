//go:build unix

package supervisor

import (
	"os"
	"syscall"
	"time"
)

// This file makes signals and job control work for the user's command as if the shell had started it directly. In
// fact, two processes stand between them:
//
//	shell -> lock ("leasenode lock") -> guard (this process) -> command
//
// The shell knows only lock. So the guard has two jobs:
//
//   - It forwards the signals that lock receives. Start reading at [signalForwarder.forward].
//   - It passes the terminal between the process groups of lock and of the command. Only the group that is in the
//     terminal's foreground receives Ctrl-C (SIGINT) and Ctrl-Z (SIGTSTP). A process of any other group is stopped with
//     SIGTTIN or SIGTTOU when it needs the terminal.

// signalForwarder passes signals and the terminal to the command. Only the guard's event loop uses it.
type signalForwarder struct {
	tree   *processTree // the command and its descendants
	toLock *os.File     // carries messages to lock

	terminal      terminal
	wantsTerminal bool           // the command gets the foreground as soon as lock has it
	reportedStop  syscall.Signal // the last signal reported as suspending the command; repeats are not reported
	killedByCtrlC bool           // Ctrl-C has killed the command without reaching the group of lock

	// probe is an idle child process outside lock's group. If the probe gets a signal, the sender has signaled every
	// process, as systemd does.
	probe          probe
	lockGotSIGINT  bool // at any time since the start
	suspendPending bool // lock has received SIGTSTP, and the command has not stopped yet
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
	// If the user brings a running job to the foreground with "fg", bash sends it no signal. Only polling shows that
	// lock now has the terminal.
	s.offerTerminal()
	s.probe.poll(now)
}

// end gives the terminal back to lock. If Ctrl-C has killed the command, it also tells lock, whose group was in the
// background and so did not get the SIGINT.
func (s *signalForwarder) end() {
	s.terminal.reclaim()
	if s.killedByCtrlC {
		message{kind: msgCtrlC}.send(s.toLock)
	}
}

// forward passes on the signal that lock reports in m. The command gets the signal in the same way as lock did, and
// does not get it twice.
func (s *signalForwarder) forward(m message, now time.Duration) {
	sig := syscall.Signal(m.number)
	reachedProbe := s.probe.take(sig, now)

	var sentTo scope
	switch {
	case m.kind == msgSignal:
		sentTo = scopeProcess // lock alone, as with "kill PID"
	case reachedProbe:
		sentTo = scopeAll // every process, including the command
	default:
		sentTo = scopeGroup // lock's process group, as from a terminal
	}

	s.record(sig, sentTo)
	if sig == syscall.SIGCONT {
		s.resume(sentTo)
	} else {
		s.deliver(sig, sentTo)
	}
}

// record remembers a signal that explains a later exit or suspension of the command.
func (s *signalForwarder) record(sig syscall.Signal, sentTo scope) {
	switch sig {
	case syscall.SIGINT:
		s.lockGotSIGINT = true
	case syscall.SIGTSTP:
		s.suspendPending = true
	}
	if isStopRequest(sig) {
		s.tree.noteStopRequest(sig, sentTo)
	}
}

// resume continues the command, because the shell has continued lock. If the shell has also given lock the foreground,
// as "fg" does, an interactive command takes it over.
func (s *signalForwarder) resume(sentTo scope) {
	s.wantsTerminal = isInteractive()
	if s.isTerminalDue() {
		s.continueInForeground()
	} else if sentTo != scopeAll {
		s.tree.signalGroup(syscall.SIGCONT)
	}
}

// deliver passes a signal for lock to the command, and one for lock's process group to the command's group.
func (s *signalForwarder) deliver(sig syscall.Signal, sentTo scope) {
	switch sentTo {
	case scopeProcess:
		s.tree.signalCommand(sig)
	case scopeGroup:
		s.deliverToGroup(sig)
	case scopeAll: // the command has already received it
	}
}

func (s *signalForwarder) deliverToGroup(sig syscall.Signal) {
	if s.terminal.exists() && isTerminalAccess(sig) {
		// Another process of lock's group needs the terminal, such as the pager in "leasenode lock ... | less".
		if s.commandIsInForeground() {
			s.terminal.give(s.terminal.lockGroup)
		}
		return
	}
	s.tree.signalGroup(sig)
}

func isTerminalAccess(sig syscall.Signal) bool {
	return sig == syscall.SIGTTIN || sig == syscall.SIGTTOU
}

// handleDeath handles a command that sig has killed. If the command had the terminal, and died of a SIGINT that did not
// come through lock, the guard assumes that the user has pressed Ctrl-C.
func (s *signalForwarder) handleDeath(sig syscall.Signal) {
	s.killedByCtrlC = sig == syscall.SIGINT && !s.lockGotSIGINT && s.commandIsInForeground()
	if s.killedByCtrlC {
		s.tree.noteStopRequest(sig, scopeGroup)
	}
}

// handleStop handles a command that sig has stopped. After Ctrl-Z, lock must stop too, because the shell
// watches only lock, and would otherwise not show its prompt.
func (s *signalForwarder) handleStop(sig syscall.Signal) {
	inForeground := s.commandIsInForeground()
	switch {
	case sig == syscall.SIGTSTP && s.suspendPending:
		// Lock has caught the signal and forwarded it. Now that the command has stopped, lock alone has to follow.
		s.suspendPending = false
		lockPID := os.Getppid()
		message{kind: msgSuspend, number: int64(lockPID)}.send(s.toLock)
	case sig == syscall.SIGTSTP && inForeground:
		// Ctrl-Z has reached only the command. Lock's whole process group has to stop.
		message{kind: msgSuspend, number: ownGroup}.send(s.toLock)
	case sig != syscall.SIGSTOP && inForeground:
		// SIGTTIN or SIGTTOU: the command used the terminal just before it got the foreground. Now it may.
		s.tree.signalGroup(syscall.SIGCONT)
	default:
		s.continueOrReport(sig)
	}
}

// continueOrReport continues a stopped command if it only needs the terminal, and can have it. Otherwise it notifies
// the user.
func (s *signalForwarder) continueOrReport(sig syscall.Signal) {
	s.wantsTerminal = isTerminalAccess(sig)
	if s.isTerminalDue() {
		s.continueInForeground()
	} else if sig != s.reportedStop {
		s.reportedStop = sig
		message{kind: msgStopped, number: int64(sig)}.send(s.toLock)
	}
}

// offerTerminal moves the foreground from lock to the command, if the command is waiting for it.
func (s *signalForwarder) offerTerminal() {
	if s.isTerminalDue() {
		s.continueInForeground()
	}
}

// isTerminalDue reports whether the command wants the foreground, and lock has it to give.
func (s *signalForwarder) isTerminalDue() bool {
	return s.wantsTerminal && s.tree.hasGroup() && s.terminal.foreground() == s.terminal.lockGroup
}

// continueInForeground gives the command the foreground, and continues it if it is stopped.
func (s *signalForwarder) continueInForeground() {
	s.wantsTerminal = false
	s.terminal.give(s.tree.group)
}

func (s *signalForwarder) commandIsInForeground() bool {
	return s.terminal.foreground() == s.tree.group
}
