//go:build unix

package supervisor

import (
	"errors"
	"os"
	"os/signal"
	"runtime"
	"slices"
	"syscall"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/internal/base/parentpipe"
)

// Run supervises the command and reports its state to the parent process, "leasenode lock". It returns when all of
// the command's processes have exited, or if it cannot be started.
func (g Guard) Run() error {
	in, inErr := inherit(g.In)
	out, outErr := inherit(g.Out)
	if err := errors.Join(inErr, outErr); err != nil {
		return err
	}
	s := &supervisor{
		fromLock: in,
		toLock:   out,
		deadline: deadline{grace: g.Grace},
		clock:    holder.NewClock(),
		args:     g.Args,
		env:      g.Env,
	}
	s.run()
	return nil
}

// inherit opens an inherited descriptor and marks it close-on-exec.
func inherit(fd uintptr) (*os.File, error) {
	syscall.CloseOnExec(int(fd))
	return parentpipe.Open(fd)
}

// supervisor is the state of the guard process. It starts the command, and ensures that none of the
// command's processes outlives the lease or the guard's parent, "leasenode lock". In this file, "lock" always
// means that parent process.
//
// Its event loop, [supervisor.run], records messages from lock and changes of its children, and then does whatever
// [deadline] says is due. Only that goroutine accesses the fields.
//
// The command can end in these ways:
//
//	it exits               Any processes that it leaves behind, its orphans, get a grace period.
//	the lease is fenced    It gets SIGTERM, and SIGKILL if it does not exit in time.
//	lock sends msgKill     It gets SIGKILL immediately. The same happens if lock dies.
//
// supervisor_signals.go forwards signals and shares the terminal, which has no part in fencing.
type supervisor struct {
	fromLock, toLock *os.File // the pipes from and to lock
	deadline         deadline
	clock            interface{ Monotonic() time.Duration }
	args, env        []string

	// These fields are for sharing the terminal. Its "foreground" is the one process group that may read it.
	terminal      terminal
	wantsTerminal bool           // the command gets the foreground as soon as lock has it
	reportedStop  syscall.Signal // the last signal reported as suspending the command; repeats are not reported
	killedByCtrlC bool           // Ctrl-C has killed the command without reaching the group of lock

	probe     probe               // an idle child that shows whether a signal was sent to every process
	forwarded [maxSignal + 1]bool // the signals that lock has received
	shutdown  *shutdown           // nil unless the command was told to stop

	group         int              // process id and group of the command; 0 before its start
	childStatuses chan childStatus // from waitForChildren; nil before the start, and when no child is left
	commandExited bool             // the command has exited
	exitCode      int              // its exit code, or the negated signal that killed it
	groupGone     bool             // the group was seen empty; its ID may be reused, so it must not be signaled
	killed        bool             // kill has been called
	allExited     bool             // all processes have exited
}

// hasStarted reports whether the command was started. It may have exited since.
func (s *supervisor) hasStarted() bool { return s.group != 0 }

// childStatus reports that a child exited or was stopped.
type childStatus struct {
	pid    int
	status syscall.WaitStatus
}

// run is the event loop. It returns when all of the command's processes have exited.
func (s *supervisor) run() {
	// On Linux, the kernel kills the command if the guard dies. What it really watches is the thread that has
	// started the command, so that thread must last as long as the guard.
	runtime.LockOSThread()

	// Signals must not kill or suspend the guard, which learns of them from lock. It catches and discards them. If
	// it ignored them instead, the command would inherit that.
	discarded := make(chan os.Signal, 1)
	catchSignals(discarded)
	signal.Notify(discarded, syscall.SIGTSTP, syscall.SIGTTIN, syscall.SIGTTOU)
	s.terminal = openTerminal(os.Getppid())
	adoptOrphans() // processes that the command leaves behind become children of the guard

	messages := make(chan message)
	go receive(s.fromLock, messages) // ends with this process
	timer := time.NewTimer(0)
	for !s.allExited {
		select {
		case m, ok := <-messages:
			if !ok { // lock is gone
				messages = nil
				s.deadline.kill()
			}
			s.handleMessage(m) // ignores the zero value from a closed channel, as handleChild does
		case c, ok := <-s.childStatuses:
			if !ok {
				s.childStatuses = nil
			}
			s.handleChild(c)
		case <-timer.C:
		}

		delay := s.act()
		timer.Reset(delay)
	}
}

// handleMessage handles a message from lock.
func (s *supervisor) handleMessage(m message) {
	switch m.kind {
	case msgRemaining:
		s.deadline.update(time.Duration(m.number))
	case msgFence:
		s.deadline.fence()
	case msgKill:
		s.deadline.kill()
	case msgIgnore: // the signals that the command has to inherit as ignored
		for sig := range signalSet(m.number).all {
			signal.Ignore(sig)
		}
	case msgSignal, msgGroupSignal:
		sig := syscall.Signal(m.number)
		// Find out who has the signal already, so that no process gets it twice. msgSignal means only lock, and
		// msgGroupSignal its whole process group. If the guard's probe, which is outside that group, has it too, it
		// was sent to every process.
		everywhere := s.probe.take(sig, s.clock.Monotonic())
		switch {
		case m.kind == msgSignal:
			s.deliver(sig, scopeProcess)
		case everywhere:
			s.deliver(sig, scopeAll)
		default:
			s.deliver(sig, scopeGroup)
		}
	}
}

// signal sends a signal to the command's process group, if there is one.
func (s *supervisor) signal(sig syscall.Signal) {
	if s.hasStarted() && !s.groupGone {
		_ = syscall.Kill(-s.group, sig) // it fails only if the group is empty
	}
}

// handleChild records that the command has stopped or exited.
func (s *supervisor) handleChild(c childStatus) {
	switch {
	case c.pid != s.group || s.commandExited || !s.hasStarted():
		// This is another child, such as an adopted orphan.
	case c.status.Stopped():
		s.handleStop(c.status.StopSignal())
	case c.status.Exited():
		s.commandExited = true
		s.exitCode = c.status.ExitStatus()
	case c.status.Signaled():
		sig := c.status.Signal()
		s.commandExited = true
		s.exitCode = -int(sig)
		// A SIGINT that lock did not forward, while the command had the terminal, is taken for Ctrl-C.
		s.killedByCtrlC = sig == syscall.SIGINT && !s.forwarded[sig] && s.terminal.foreground() == s.group
		if s.killedByCtrlC {
			s.shutdown = newShutdown(sig, scopeGroup)
		}
	}
	if s.commandExited && !s.groupGone {
		s.groupGone = isGroupGone(s.group)
	}
}

// act does what is due, and returns how long to wait until the next call.
func (s *supervisor) act() time.Duration {
	now := s.clock.Monotonic()
	do, delay := s.deadline.next(now)
	switch do {
	case doPoll:
		message{kind: msgPoll}.send(s.toLock)
	case doStart:
		s.start()
	case doFence:
		s.signal(syscall.SIGTERM)
		s.signal(syscall.SIGCONT) // a stopped process does not handle SIGTERM
		s.reportFence()
		s.shutdown = newShutdown(syscall.SIGTERM, scopeGroup)
	case doKill:
		s.kill()
	}
	// The user may have moved lock to the foreground, which the command should then get. No signal announces that
	// for a running job in bash, so check in every round.
	s.offerTerminal()
	s.probe.poll(now)
	if s.commandExited {
		s.handleOrphans(now)
	}
	nextCallAt := now + delay
	return nextCallAt - s.clock.Monotonic()
}

// handleOrphans deals with the processes that outlive the command. If the command was told to shut
// down, they get the same signal, and may run while the lease is held. Otherwise, they are killed
// after the grace period.
func (s *supervisor) handleOrphans(now time.Duration) {
	if s.childStatuses == nil && isGroupGone(s.group) {
		s.end()
		return
	}
	remaining := slices.DeleteFunc(orphans(s.group), s.probe.is)
	// The guard ends when it has no children. If only the probe remains, that has to go too.
	if len(remaining) == 0 {
		s.probe.stop()
	}
	if s.shutdown == nil {
		s.deadline.exit(now) // starts the grace period
		return
	}
	s.deadline.drain() // cancels the grace period
	s.shutdown.tell(remaining, s.group)
}

// reportFence tells lock that the fence has interrupted work: either the command is still running, or it was told
// to stop and its orphans are still shutting down. It sends nothing if the command had finished on its own.
func (s *supervisor) reportFence() {
	if !s.commandExited || s.shutdown != nil {
		message{kind: msgFenced}.send(s.toLock)
	}
}

// kill kills all processes of the command that it finds. Orphans that these leave are killed
// by the next call.
func (s *supervisor) kill() {
	switch {
	case s.killed: // an earlier call has notified lock
	case !s.commandExited:
		s.reportFence()
		message{kind: msgKilled}.send(s.toLock)
	case !isGroupGone(s.group) || s.hasChildren(): // the command has exited, but has left processes behind
		if !s.deadline.fenceSent { // otherwise act() has already called reportFence()
			s.reportFence()
		}
		message{kind: msgLeftovers}.send(s.toLock)
	}
	s.killed = true
	if !s.hasStarted() { // and now it never will
		s.end()
		return
	}
	s.signal(syscall.SIGKILL)
	killChildren()
	s.probe.stop() // otherwise the killed probe would be replaced by a new child
}

// hasChildren reports whether the guard has a child other than its probe.
func (s *supervisor) hasChildren() bool {
	return slices.ContainsFunc(children(), func(pid int) bool { return !s.probe.is(pid) })
}

// end reports the result to lock, and ends the event loop.
func (s *supervisor) end() {
	s.allExited = true
	s.terminal.reclaim()
	if s.killedByCtrlC {
		message{kind: msgCtrlC}.send(s.toLock)
	}
	message{kind: msgEnded, number: int64(s.exitCode)}.send(s.toLock)
}

// start starts the command.
func (s *supervisor) start() {
	var err error
	s.group, err = startCommand(s.args, s.env)
	if err != nil {
		message{kind: msgFailed, number: int64(notExecutable(s.args[0], err).Code), text: err.Error()}.send(s.toLock)
		s.allExited = true
		return
	}
	message{kind: msgStarted, number: int64(s.group)}.send(s.toLock)
	s.wantsTerminal = isInteractive()
	s.offerTerminal()
	// A signal that reaches the probe is not forwarded, because the command is assumed to have it too. That holds
	// only if the probe starts after the command.
	s.probe.start()
	s.childStatuses = make(chan childStatus)
	go waitForChildren(s.childStatuses)
}

// waitForChildren sends each change of a child to statuses, and closes it when no child is
// left.
func waitForChildren(statuses chan<- childStatus) {
	defer close(statuses)
	for {
		var status syscall.WaitStatus
		pid, err := syscall.Wait4(anyChild, &status, syscall.WUNTRACED, nil)
		switch err {
		case nil:
			statuses <- childStatus{pid, status}
		case syscall.EINTR:
		default:
			return
		}
	}
}
