//go:build unix

package supervisor

import (
	"os"
	"os/signal"
	"syscall"

	"golang.org/x/sys/unix"
)

// This file lets the user's command use the terminal under "leasenode lock". Three processes take part:
//
//	lock (holds the lease) -> guard (enforces its deadline) -> command (the user's program)
//
// One process group at a time is in a terminal's "foreground". It can read the terminal, and receives Ctrl-C
// (SIGINT) and Ctrl-Z (SIGTSTP). Any other group is suspended with SIGTTIN if it reads, and with SIGTTOU if it
// changes the terminal's settings.
//
// The shell gives the foreground to lock's group. The command runs in a group of its own, so the foreground must move
// to the command and back.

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

// canSend reports whether the terminal can have sent sig to lock's process group.
func (t terminal) canSend(sig syscall.Signal) bool {
	switch sig {
	case syscall.SIGINT, syscall.SIGQUIT, syscall.SIGTSTP, syscall.SIGWINCH: // sent to the foreground
		return t.foreground() == t.lockGroup
	case syscall.SIGTTIN, syscall.SIGTTOU: // sent to the background
		return t.exists() && t.foreground() != t.lockGroup
	}
	return false
}

// give moves the foreground to a process group. It also sends the group SIGCONT, in case it was suspended for
// using the terminal too early.
//
// Call give only after the caller's child has started. It makes the caller ignore SIGTTOU from now on, and a new child
// would inherit that.
func (t terminal) give(group int) {
	signal.Ignore(syscall.SIGTTOU) // otherwise the next line would suspend a caller that is in the background
	if err := unix.IoctlSetPointerInt(t.fd, unix.TIOCSPGRP, group); err != nil {
		return // the terminal has hung up
	}
	if own, _ := unix.Getpgid(0); group == own {
		_ = syscall.Kill(ownGroup, syscall.SIGCONT)
	} else if group > 1 {
		// kill(2) takes a group as a negative ID. That does not work for group 1, which lock can have in a container,
		// because -1 means every process.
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
	signals  chan os.Signal // nil without a terminal; [Signals] then catches these signals like any other
}

// startJobControl starts to catch the signals. Call it after the guard has started: the methods pause and close make
// this process ignore some signals, and a guard that started later would inherit that.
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
// This breaks an endless loop. With "stty tostop", printing from the background raises SIGTTOU. While lock catches the
// signal, its write is retried, and raises the signal again. Once lock ignores the signal, the write succeeds.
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
