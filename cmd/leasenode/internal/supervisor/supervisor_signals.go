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

	terminal               terminal
	commandWantsForeground bool           // it gets the foreground as soon as lock has it
	reportedStop           syscall.Signal // the last stop of the command that the user was told of
	killedByCtrlC          bool           // Ctrl-C has killed the command without reaching lock's group

	// probe is an idle child process outside lock's group. If the probe gets a signal, the sender has signaled every
	// process, as systemd does.
	probe          probe
	lockGotSIGINT  bool // at any time since the start
	lockGotSIGTSTP bool // until the command has stopped in response
}

// begin must follow the start of the command.
func (s *signalForwarder) begin() {
	s.commandWantsForeground = isInteractive()
	s.offerTerminal()
	// The probe must start after the command. Otherwise it could get a signal that the command has missed, and that
	// signal would not be forwarded.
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
	sentTo := s.takeScope(m, now)
	s.record(sig, sentTo)
	if sig == syscall.SIGCONT {
		s.resume(sentTo)
	} else {
		s.deliver(sig, sentTo)
	}
}

// takeScope returns to whom the signal in m was sent. The probe then forgets the signal.
func (s *signalForwarder) takeScope(m message, now time.Duration) scope {
	reachedProbe := s.probe.take(syscall.Signal(m.number), now)
	switch {
	case m.kind == msgSignal:
		return scopeProcess // lock alone, as with "kill PID"
	case reachedProbe:
		return scopeAll // every process, including the command
	default:
		return scopeGroup // lock's process group, as from a terminal
	}
}

// record remembers a signal that explains a later exit or suspension of the command.
func (s *signalForwarder) record(sig syscall.Signal, sentTo scope) {
	switch sig {
	case syscall.SIGINT:
		s.lockGotSIGINT = true
	case syscall.SIGTSTP:
		s.lockGotSIGTSTP = true
	}
	if isStopRequest(sig) {
		s.tree.noteStopRequest(sig, sentTo)
	}
}

// resume continues the command, because the shell has continued lock. If the shell has also given lock the foreground,
// as "fg" does, an interactive command takes it over.
func (s *signalForwarder) resume(sentTo scope) {
	s.commandWantsForeground = isInteractive()
	if s.shouldPassForeground() {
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

// isTerminalAccess reports whether sig stops a process for using the terminal from the background.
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

// handleStop handles a command that sig has stopped.
func (s *signalForwarder) handleStop(sig syscall.Signal) {
	inForeground := s.commandIsInForeground()
	switch {
	case sig == syscall.SIGTSTP && s.lockGotSIGTSTP:
		// Lock has caught the signal and forwarded it. Now that the command has stopped, lock alone has to follow.
		s.lockGotSIGTSTP = false
		s.suspendLock(os.Getppid())
	case sig == syscall.SIGTSTP && inForeground:
		// Ctrl-Z has reached only the command. Lock's whole process group has to stop.
		s.suspendLock(ownGroup)
	case sig != syscall.SIGSTOP && inForeground:
		// SIGTTIN or SIGTTOU: the command used the terminal just before it got the foreground. Now it may.
		s.tree.signalGroup(syscall.SIGCONT)
	default:
		s.continueOrReport(sig)
	}
}

// suspendLock tells lock to stop along with the command. The shell watches only lock, and would otherwise not show its
// prompt. target is lock's process ID, or [ownGroup] for its whole process group.
func (s *signalForwarder) suspendLock(target int) {
	message{kind: msgSuspend, number: int64(target)}.send(s.toLock)
}

// continueOrReport continues a stopped command if it only needs the terminal, and can have it. Otherwise it notifies
// the user.
func (s *signalForwarder) continueOrReport(sig syscall.Signal) {
	s.commandWantsForeground = isTerminalAccess(sig)
	if s.shouldPassForeground() {
		s.continueInForeground()
	} else if sig != s.reportedStop {
		s.reportedStop = sig
		message{kind: msgStopped, number: int64(sig)}.send(s.toLock)
	}
}

// offerTerminal moves the foreground from lock to the command, if the command is waiting for it.
func (s *signalForwarder) offerTerminal() {
	if s.shouldPassForeground() {
		s.continueInForeground()
	}
}

// shouldPassForeground reports whether the command wants the foreground, and lock has it to give.
func (s *signalForwarder) shouldPassForeground() bool {
	return s.commandWantsForeground && s.tree.hasGroup() && s.lockIsInForeground()
}

// continueInForeground gives the command the foreground, and continues it if it is stopped.
func (s *signalForwarder) continueInForeground() {
	s.commandWantsForeground = false
	s.terminal.give(s.tree.group)
}

func (s *signalForwarder) lockIsInForeground() bool {
	return s.terminal.foreground() == s.terminal.lockGroup
}

func (s *signalForwarder) commandIsInForeground() bool {
	return s.terminal.foreground() == s.tree.group
}
