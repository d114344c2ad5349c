//go:build unix

package lockrun

import (
	"os"
	"os/signal"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// terminal is the controlling terminal. Only its foreground process group can read it, and the
// command has a group of its own, so the foreground moves between that and the group of lock, which
// includes the rest of a pipeline or the calling script.
type terminal struct {
	fd        int // negative without a terminal
	lockGroup int
}

func openTerminal(lockPID int) terminal {
	group, err := unix.Getpgid(lockPID)
	if err != nil {
		return terminal{fd: -1}
	}
	fd, err := unix.Open("/dev/tty", unix.O_RDONLY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return terminal{fd: -1}
	}
	return terminal{fd: fd, lockGroup: group}
}

func (t terminal) close() { _ = unix.Close(t.fd) }

// foreground returns the foreground process group, or -1 if there is none.
func (t terminal) foreground() int {
	group, err := unix.IoctlGetInt(t.fd, unix.TIOCGPGRP)
	if err != nil || group <= 0 {
		return -1
	}
	return group
}

// give moves the foreground to a process group, and continues the group: it may have been stopped
// when it used the terminal from the background. It leaves SIGTTOU ignored, which would otherwise
// stop the caller, so call it only after the child process has started.
func (t terminal) give(group int) {
	signal.Ignore(syscall.SIGTTOU)
	if unix.IoctlSetPointerInt(t.fd, unix.TIOCSPGRP, group) != nil {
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
	return terminal{fd: 0}.foreground() > 0
}

// jobControl keeps lock running, and returns the foreground to the rest of its pipeline, when one
// of them uses the terminal while the command has it. The kernel signals their whole group.
type jobControl struct {
	terminal terminal
	signals  chan os.Signal
}

// startJobControl must be called after the guard has started, which would inherit ignored signals.
func startJobControl() jobControl {
	j := jobControl{openTerminal(os.Getpid()), make(chan os.Signal, 1)}
	signal.Ignore(syscall.SIGTTOU)
	j.listen()
	return j
}

// listen must be called again after each SIGCONT.
func (j jobControl) listen() {
	if !isInteractive() {
		signal.Notify(j.signals, syscall.SIGTTIN, syscall.SIGTTOU)
	}
}

// handle responds to a value from signals.
func (j jobControl) handle(commandGroup int) {
	// With "stty tostop", a write of lock's own raises SIGTTOU for as long as that is caught.
	signal.Ignore(syscall.SIGTTOU)
	if j.terminal.foreground() == commandGroup {
		j.terminal.give(j.terminal.lockGroup)
	}
}

func (j jobControl) close() {
	signal.Ignore(syscall.SIGTTIN, syscall.SIGTTOU) // the key is still to be released
	j.terminal.reclaim()                            // in case the guard was killed
	j.terminal.close()
}

// RaiseInterrupt kills this process with SIGINT if it is in the foreground of a terminal. After
// Ctrl-C, bash aborts a script only if its child dies from the signal; exit code 130 is not enough.
func RaiseInterrupt() {
	t := openTerminal(os.Getpid())
	defer t.close()
	if t.foreground() == t.lockGroup && os.Getpid() != 1 { // process 1 cannot be killed that way
		signal.Reset(syscall.SIGINT)
		_ = syscall.Kill(os.Getpid(), syscall.SIGINT)
		time.Sleep(time.Second) // another thread may handle the signal
	}
}
