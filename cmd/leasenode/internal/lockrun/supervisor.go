//go:build unix

package lockrun

import (
	"errors"
	"os"
	"os/exec"
	"runtime"
	"syscall"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/internal/base/parentpipe"
)

// Run supervises the command and reports its state to lock. It returns when all of the command's
// processes have exited, or if it cannot be started.
func (g Guard) Run() error {
	in, err1 := inherit(g.In)
	out, err2 := inherit(g.Out)
	if err := errors.Join(err1, err2); err != nil {
		return err
	}
	s := &supervisor{in: in, out: out, deadline: deadline{grace: g.Grace}, clock: holder.NewClock(), args: g.Args, env: g.Env}
	s.run()
	return nil
}

// inherit opens an inherited descriptor and marks it close-on-exec.
func inherit(fd uintptr) (*os.File, error) {
	syscall.CloseOnExec(int(fd))
	return parentpipe.Open(fd)
}

// supervisor starts the command and ensures that none of its processes outlives the lease or lock.
// Only run's goroutine accesses its fields.
type supervisor struct {
	in, out   *os.File
	deadline  deadline
	clock     interface{ Monotonic() time.Duration }
	args, env []string

	terminal      terminal
	wantsTerminal bool           // the command gets the foreground as soon as lock has it
	reportedStop  syscall.Signal // the last one: a CPU limiter stops a process many times a second
	forwardedInt  bool           // lock has forwarded a SIGINT
	interrupted   bool           // Ctrl-C has killed the command without reaching the group of lock

	group     int              // process id and group of the command; 0 before its start
	children  chan childStatus // nil when no child is left
	exited    bool             // the command has exited
	code      int              // its exit code
	groupGone bool             // the group was empty, so its ID may be reused
	killed    bool             // something was killed
	done      bool             // all processes have exited
}

// childStatus reports that a child exited or was stopped.
type childStatus struct {
	pid    int
	status syscall.WaitStatus
}

func (s *supervisor) run() {
	// The kernel sends the parent-death signal when the thread that started the command exits.
	runtime.LockOSThread()
	// Lock forwards signals. Catch and discard them here, because the command would inherit
	// SIG_IGN.
	Signals()
	s.terminal = openTerminal(os.Getppid())
	adoptOrphans()
	messages := make(chan message)
	go receive(s.in, messages) // ends with this process
	timer := time.NewTimer(0)
	for !s.done {
		select {
		case m, ok := <-messages:
			if !ok { // lock is gone
				messages = nil
				s.deadline.kill()
			}
			s.handle(m)
		case c, ok := <-s.children:
			if !ok {
				s.children = nil
			}
			s.handleChild(c)
		case <-timer.C:
		}
		timer.Reset(s.act())
	}
}

// handle handles a message from lock.
func (s *supervisor) handle(m message) {
	switch m.kind {
	case msgRemaining:
		s.deadline.update(time.Duration(m.number))
	case msgFence:
		s.deadline.fence()
	case msgKill:
		s.deadline.kill()
	case msgSignal:
		switch syscall.Signal(m.number) {
		case syscall.SIGCONT:
			s.wantsTerminal = isInteractive()
			s.offerTerminal()
		case syscall.SIGINT:
			s.forwardedInt = true
		}
		s.signal(syscall.Signal(m.number))
	}
}

// signal sends a signal to the command's process group, if there is one.
func (s *supervisor) signal(sig syscall.Signal) {
	if s.group != 0 && !s.groupGone {
		_ = syscall.Kill(-s.group, sig) // it fails only if the group is empty
	}
}

func (s *supervisor) handleChild(c childStatus) {
	switch {
	case c.pid != s.group || s.exited || s.group == 0:
	case c.status.Stopped():
		s.handleStop(c.status.StopSignal())
	case c.status.Exited():
		s.exited, s.code = true, c.status.ExitStatus()
	case c.status.Signaled():
		s.exited, s.code = true, ExitSignal+int(c.status.Signal())
		s.interrupted = c.status.Signal() == syscall.SIGINT && !s.forwardedInt && s.terminal.foreground() == s.group
	}
	if s.exited {
		s.deadline.exit(s.clock.Monotonic())
		s.groupGone = s.groupGone || isGroupGone(s.group)
	}
}

// handleStop continues a command that the terminal has stopped, if it can have the foreground. That
// includes Ctrl-Z: the shell knows only lock, and could not continue the command.
func (s *supervisor) handleStop(sig syscall.Signal) {
	if sig != syscall.SIGSTOP && s.terminal.foreground() == s.group {
		s.signal(syscall.SIGCONT)
		return
	}
	s.wantsTerminal = sig == syscall.SIGTTIN || sig == syscall.SIGTTOU
	if !s.offerTerminal() && sig != s.reportedStop {
		s.reportedStop = sig
		message{kind: msgStopped, number: int64(sig)}.send(s.out)
	}
}

// offerTerminal gives the command the foreground, if it wants it and lock has it.
func (s *supervisor) offerTerminal() (given bool) {
	if !s.wantsTerminal || s.group == 0 || s.groupGone || s.terminal.foreground() != s.terminal.lockGroup {
		return false
	}
	s.wantsTerminal = false
	s.terminal.give(s.group)
	return true
}

// act does what is due, and returns when to call it again.
func (s *supervisor) act() time.Duration {
	do, delay := s.deadline.next(s.clock.Monotonic())
	switch do {
	case doPoll:
		message{kind: msgPoll}.send(s.out)
	case doStart:
		s.start()
	case doFence:
		s.signal(syscall.SIGTERM)
		s.signal(syscall.SIGCONT) // a stopped process does not handle SIGTERM
		s.reportFence()
	case doKill:
		s.kill()
	}
	s.offerTerminal() // polled, because the fg of bash sends no SIGCONT to a running job
	if s.exited && s.children == nil && isGroupGone(s.group) {
		s.end()
	}
	return delay
}

// reportFence notifies lock that the command was fenced, unless it had already exited.
func (s *supervisor) reportFence() {
	if !s.exited {
		message{kind: msgFenced}.send(s.out)
	}
}

// kill kills all processes of the command that it finds. Orphans that these leave are killed
// by the next call.
func (s *supervisor) kill() {
	if !s.killed && !s.exited {
		s.reportFence()
		message{kind: msgKilled}.send(s.out)
	}
	s.killed = true
	if s.group == 0 { // the command has not started, and will not
		s.end()
		return
	}
	s.signal(syscall.SIGKILL)
	killChildren()
}

func (s *supervisor) end() {
	s.done = true
	s.terminal.reclaim()
	if s.interrupted {
		message{kind: msgCtrlC}.send(s.out)
	}
	message{kind: msgEnded, number: int64(s.code)}.send(s.out)
}

// start starts the command.
func (s *supervisor) start() {
	path, err := exec.LookPath(s.args[0])
	if err == nil {
		s.group, err = syscall.ForkExec(path, s.args, &syscall.ProcAttr{
			Env: s.env, Files: []uintptr{0, 1, 2}, Sys: commandAttributes(),
		})
	}
	if err != nil {
		message{kind: msgFailed, number: int64(notExecutable(s.args[0], err).Code), text: err.Error()}.send(s.out)
		s.done = true
		return
	}
	message{kind: msgStarted, number: int64(s.group)}.send(s.out)
	s.wantsTerminal = isInteractive()
	s.children = make(chan childStatus)
	go waitForChildren(s.children)
}

// waitForChildren sends each change of a child to statuses, and closes it when no child is
// left.
func waitForChildren(statuses chan<- childStatus) {
	defer close(statuses)
	for {
		var status syscall.WaitStatus
		pid, err := syscall.Wait4(-1, &status, syscall.WUNTRACED, nil)
		switch err {
		case nil:
			statuses <- childStatus{pid, status}
		case syscall.EINTR:
		default:
			return
		}
	}
}
