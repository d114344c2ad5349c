//go:build unix

package supervisor

import (
	"os"
	"os/signal"
	"syscall"

	"golang.org/x/sys/unix"
)

// This file has the operations with which lock and the guard share a terminal with the command.
//
// One process group at a time is in a terminal's "foreground". It can read the terminal, and receives Ctrl-C
// (SIGINT) and Ctrl-Z (SIGTSTP). Any other group is suspended with SIGTTIN if it reads, and with SIGTTOU if it
// changes the terminal's settings. The shell gives the foreground to lock's group, which includes the rest of a
// pipeline or a calling script. The command has a group of its own, so the foreground must move between the two.

// ownGroup is the process ID with which kill(2) signals the caller's own process group.
const ownGroup = 0

// terminal is the controlling terminal of this process, if it has one.
type terminal struct {
	fd        int // negative without a terminal
	lockGroup int // the process group of "leasenode lock"
}

func openTerminal(lockPID int) terminal {
	group, err := unix.Getpgid(lockPID)
	if err != nil {
		return terminal{fd: -1}
	}
	fd, err := unix.Open("/dev/tty", unix.O_RDONLY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		fd = -1
	}
	return terminal{fd: fd, lockGroup: group}
}

func (t terminal) exists() bool { return t.fd >= 0 }

func (t terminal) close() { _ = unix.Close(t.fd) }

// hasTerminal reports whether this process has a controlling terminal that has not hung up.
func hasTerminal() bool {
	t := openTerminal(os.Getpid())
	defer t.close()
	return t.exists()
}

// foreground returns the foreground process group, or -1 if there is none.
func (t terminal) foreground() int {
	group, err := unix.IoctlGetInt(t.fd, unix.TIOCGPGRP)
	if err != nil || group <= 0 {
		return -1
	}
	return group
}

// canSend reports whether sig may have come from the terminal, which signals a whole process group.
func (t terminal) canSend(sig syscall.Signal) bool {
	switch sig {
	case syscall.SIGINT, syscall.SIGQUIT, syscall.SIGTSTP, syscall.SIGWINCH:
		return t.foreground() == t.lockGroup
	case syscall.SIGTTIN, syscall.SIGTTOU:
		return t.exists() && t.foreground() != t.lockGroup
	}
	return false
}

// give moves the foreground to a process group. It also sends the group SIGCONT, in case it was suspended for
// using the terminal too early.
//
// The caller may be in the background, where this change would suspend it with SIGTTOU. So give ignores that
// signal from now on. A child would inherit that, so call give only after the child has started.
func (t terminal) give(group int) {
	signal.Ignore(syscall.SIGTTOU)
	if err := unix.IoctlSetPointerInt(t.fd, unix.TIOCSPGRP, group); err != nil {
		return // it has hung up
	}
	if own, _ := unix.Getpgid(0); group == own {
		_ = syscall.Kill(ownGroup, syscall.SIGCONT)
	} else if group > 1 {
		// A negative ID names a group, except that -1 means every process. Lock can be in group 1 in a container.
		_ = syscall.Kill(-group, syscall.SIGCONT)
	}
}

// reclaim returns the foreground to lock if the processes that had it have exited.
func (t terminal) reclaim() {
	if front := t.foreground(); front > 0 && isGroupGone(front) {
		t.give(t.lockGroup)
	}
}

// isInteractive reports whether this process reads the terminal and is not part of a pipeline. The
// command then gets the foreground immediately, and otherwise only when it needs it.
func isInteractive() bool {
	for _, output := range []*os.File{os.Stdout, os.Stderr} {
		if info, err := output.Stat(); err == nil && info.Mode()&(os.ModeNamedPipe|os.ModeSocket) != 0 {
			return false
		}
	}
	stdin := terminal{fd: 0}
	return stdin.foreground() > 0 // only a terminal has a foreground
}

// jobControl catches SIGTSTP, SIGTTIN and SIGTTOU in lock while the command runs. They would otherwise suspend
// lock, which would stop renewing the lease while the command keeps working.
type jobControl struct {
	terminal terminal
	signals  chan os.Signal // nil without a terminal, where [Signals] catches them like any other
}

// startJobControl starts to catch the signals. Call it after the guard has started, so that the guard does not
// inherit those that pause and close ignore.
func startJobControl(s *Signals) jobControl {
	j := jobControl{terminal: openTerminal(os.Getpid())}
	if s.hadTerminal {
		j.signals = make(chan os.Signal, 1)
	}
	j.listen()
	return j
}

func (j jobControl) listen() {
	if j.signals != nil {
		signal.Notify(j.signals, syscall.SIGTSTP, syscall.SIGTTIN, syscall.SIGTTOU)
	}
}

// pause ignores SIGTTOU until the next call of listen, and discards a signal that is already queued.
//
// With "stty tostop", printing from the background raises SIGTTOU too. If lock catches the signal, its write is
// retried and raises it again, endlessly. If lock ignores the signal, the write succeeds.
func (j jobControl) pause() {
	signal.Ignore(syscall.SIGTTOU)
	select {
	case <-j.signals:
	default:
	}
}

func (j jobControl) close() {
	signal.Ignore(syscall.SIGTTIN, syscall.SIGTTOU) // lock must not be suspended before it has released the key
	j.terminal.reclaim()                            // in case the guard was killed
	j.terminal.close()
}
