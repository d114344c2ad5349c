//go:build unix

package supervisor

import (
	"os"
	"os/signal"
	"syscall"

	"golang.org/x/sys/unix"
)

// terminal is the controlling terminal. Only its foreground process group can read it, and the
// command has a group of its own, so the foreground moves between that and the group of lock, which
// includes the rest of a pipeline or the calling script.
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

func (t terminal) close() { _ = unix.Close(t.fd) }

// hasTerminal reports whether this process has a controlling terminal that has not hung up.
func hasTerminal() bool {
	t := openTerminal(os.Getpid())
	defer t.close()
	return t.fd >= 0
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
		return t.fd >= 0 && t.foreground() != t.lockGroup
	}
	return false
}

// give moves the foreground to a process group, and continues the group: it may have been stopped
// when it used the terminal from the background. It leaves SIGTTOU ignored, which would otherwise
// stop the caller, so call it only after the child process has started.
func (t terminal) give(group int) {
	signal.Ignore(syscall.SIGTTOU)
	if err := unix.IoctlSetPointerInt(t.fd, unix.TIOCSPGRP, group); err != nil {
		return // it has hung up
	}
	if own, _ := unix.Getpgid(0); group == own {
		_ = syscall.Kill(0, syscall.SIGCONT)
	} else if group > 1 { // lock can be in group 1 in a container, and -1 means every process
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
	return stdin.foreground() > 0
}

// jobControl catches the signals with which a terminal would stop lock, and with it the renewals,
// while the command runs. Without a terminal, they are ordinary signals.
type jobControl struct {
	terminal terminal
	signals  chan os.Signal
}

// startJobControl must be called after the guard has started, which would inherit ignored signals.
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

// pause ignores SIGTTOU until the next call of listen. With "stty tostop", a write of lock's own
// raises it again and again for as long as it is caught.
func (j jobControl) pause() {
	signal.Ignore(syscall.SIGTTOU)
	select {
	case <-j.signals:
	default:
	}
}

func (j jobControl) close() {
	signal.Ignore(syscall.SIGTTIN, syscall.SIGTTOU) // the key is still to be released
	j.terminal.reclaim()                            // in case the guard was killed
	j.terminal.close()
}
