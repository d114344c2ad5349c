//go:build unix

package supervisor

import (
	"os"
	"syscall"
)

// This file makes signals and job control work for the command as if the shell had started it directly. In fact, the
// shell starts "lock" (the process of leasenode lock), which starts the "guard" (this process), which starts the user's
// command.
//
// Lock and the command are in different process groups, and only one group at a time is in the terminal's
// "foreground". That group receives Ctrl-C (SIGINT) and Ctrl-Z (SIGTSTP). A process of any other group is
// stopped with SIGTTIN or SIGTTOU when it needs the terminal. So the guard passes the foreground between the
// two groups.
//
// These methods run in the guard's event loop. s.group is the ID of both the command's main process and its
// process group, or 0 before the start. s.signal signals that group, and s.toLock is the pipe to lock.

// deliver passes on a signal that lock has received. Its scope says whether it was sent to lock alone, to lock's
// process group, or to every process. It then goes, respectively, to the command's main process, to the command's
// group, or nowhere.
func (s *supervisor) deliver(sig syscall.Signal, to scope) {
	s.forwarded[sig] = true
	if isStopRequest(sig) {
		s.shutdown = newShutdown(sig, to) // so that processes which outlive the command get it too
	}
	isTerminalAccess := sig == syscall.SIGTTIN || sig == syscall.SIGTTOU
	switch {
	case sig == syscall.SIGCONT:
		// The shell has resumed lock, perhaps in the foreground, which an interactive command should then get.
		s.wantsTerminal = isInteractive()
		continued := s.offerTerminal()
		if !continued && to != scopeAll {
			s.signal(sig)
		}
	case to == scopeAll: // the command has already received it
	case to == scopeGroup && s.terminal.exists() && isTerminalAccess:
		// Another process of lock's group needs the terminal, such as the pager in "leasenode lock ... | less".
		if s.terminal.foreground() == s.group {
			s.terminal.give(s.terminal.lockGroup)
		}
	case to == scopeGroup:
		s.signal(sig)
	case s.group != 0 && !s.commandExited:
		_ = syscall.Kill(s.group, sig) // only the command's main process
	}
}

// handleStop handles a command that sig has stopped. After Ctrl-Z, lock must stop too, because the shell
// watches only lock, and would otherwise not show its prompt.
func (s *supervisor) handleStop(sig syscall.Signal) {
	inForeground := s.terminal.foreground() == s.group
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
		s.signal(syscall.SIGCONT)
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
func (s *supervisor) offerTerminal() (given bool) {
	groupExists := s.group != 0 && !s.groupGone
	if !s.wantsTerminal || !groupExists || s.terminal.foreground() != s.terminal.lockGroup {
		return false
	}
	s.wantsTerminal = false
	s.terminal.give(s.group)
	return true
}
