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

// "leasenode lock" runs the user's command through a chain of three processes:
//
//	lock (holds the lease)  ->  guard (this file)  ->  command
//
// The guard ensures that none of the command's processes outlives the lease, even if lock is paused or killed. The
// command can end in these ways:
//
//	it exits               Any processes that it leaves behind, its "orphans", get a grace period.
//	the lease is fenced    It gets SIGTERM, and SIGKILL if it does not exit in time.
//	lock sends msgKill     It gets SIGKILL immediately. The same happens if lock dies.

// Run supervises the command and reports its state to lock. It returns when all of the command's processes have exited,
// or if the command cannot be started.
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

// supervisor is the state of the guard. Its event loop, [supervisor.run], records messages from lock and changes of its
// children, and then does whatever [deadline] says is due. Only that goroutine accesses the fields.
type supervisor struct {
	fromLock, toLock *os.File // the pipes from and to lock
	deadline         deadline // decides when to start, fence and kill the command
	clock            interface{ Monotonic() time.Duration }
	args, env        []string

	tree    processTree     // the command and its descendants
	signals signalForwarder // passes the user's signals on to the command; has no part in fencing

	lastStop action // doFence or doKill, whichever was done last; doNothing before either
	ended    bool   // the result has been sent to lock
}

// run is the event loop. It returns when all of the command's processes have exited.
func (s *supervisor) run() {
	// On Linux, the kernel kills the command if the guard dies. What it really watches is the thread that has
	// started the command, so that thread must last as long as the guard.
	runtime.LockOSThread()

	discardSignals()
	s.signals = signalForwarder{tree: &s.tree, toLock: s.toLock, terminal: openTerminal(os.Getppid())}
	adoptOrphans() // processes that the command leaves behind become children of the guard

	messages := make(chan message)
	go receive(s.fromLock, messages) // ends with this process
	timer := time.NewTimer(0)
	for !s.ended {
		select {
		case m, ok := <-messages:
			if ok {
				s.handleMessage(m)
			} else { // lock is gone
				messages = nil
				s.deadline.kill()
			}
		case c, ok := <-s.tree.statuses:
			if ok {
				s.handleChild(c)
			} else { // the guard has no children left
				s.tree.noteNoChildren()
			}
		case <-timer.C:
		}

		delay := s.act()
		timer.Reset(delay)
	}
}

// discardSignals keeps signals from killing or suspending the guard, which learns of them from lock. It catches them
// instead of ignoring them, because the command would inherit an ignored signal.
func discardSignals() {
	discarded := make(chan os.Signal, 1)
	catchSignals(discarded)
	signal.Notify(discarded, syscall.SIGTSTP, syscall.SIGTTIN, syscall.SIGTTOU)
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
		s.signals.forward(m, s.clock.Monotonic())
	}
}

// handleChild records that the command has stopped or exited.
func (s *supervisor) handleChild(c childStatus) {
	switch {
	case !s.tree.isCommand(c.pid): // another child, such as an adopted orphan
	case c.status.Stopped():
		s.signals.handleStop(c.status.StopSignal())
	case c.status.Exited():
		s.tree.noteExit(c.status.ExitStatus())
	case c.status.Signaled():
		s.tree.noteExit(-int(c.status.Signal())) // a negative code stands for a signal
		s.signals.handleDeath(c.status.Signal())
	}
	s.tree.refreshGroup()
}

// act does what is due, and returns how long to wait until the next call.
func (s *supervisor) act() time.Duration {
	now := s.clock.Monotonic()
	do, delay := s.deadline.next(now)
	switch do {
	case doPoll: // ask how long the lease remains held; lock responds with msgRemaining
		message{kind: msgPoll}.send(s.toLock)
	case doStart:
		s.start()
	case doFence:
		s.fence()
	case doKill:
		s.kill()
	}
	s.signals.poll(now)
	if s.tree.commandHasExited() {
		s.handleOrphans(now)
	}
	nextCallAt := now + delay
	return nextCallAt - s.clock.Monotonic()
}

// handleOrphans deals with the processes that outlive the command. Their fate depends on why it has exited:
//
//   - It was told to stop. The orphans get the same signal, and may run while the lease is held.
//   - It finished on its own. The orphans are killed after the grace period.
func (s *supervisor) handleOrphans(now time.Duration) {
	if s.tree.isEmpty() {
		s.end()
		return
	}
	remaining := s.withoutHelper(orphans(s.tree.group))
	if len(remaining) == 0 {
		s.signals.probe.stop() // the guard cannot end while it has any child, even its own helper
	}
	if s.tree.wasToldToStop() {
		s.deadline.allowOrphans()
		s.tree.shutdown.tell(remaining, s.tree.group)
	} else {
		s.deadline.limitOrphans(now)
	}
}

// withoutHelper removes the guard's own helper from pids: the "probe", an idle child with which it observes signals
// (see relay.go). It does not belong to the command.
func (s *supervisor) withoutHelper(pids []int) []int {
	return slices.DeleteFunc(pids, s.signals.probe.is)
}

// fence asks the command to exit.
func (s *supervisor) fence() {
	s.tree.signalGroup(syscall.SIGTERM)
	s.tree.signalGroup(syscall.SIGCONT) // a stopped process does not handle SIGTERM
	finishedOnItsOwn := s.tree.commandHasExited() && !s.tree.wasToldToStop()
	if !finishedOnItsOwn {
		s.report(msgFenced) // work was interrupted
	}
	s.tree.noteStopRequest(syscall.SIGTERM, scopeGroup) // from now on, wasToldToStop is true
	s.lastStop = doFence
}

// kill kills all processes of the command that it finds. The guard then adopts their children, so the event loop
// repeats the call until none is left.
func (s *supervisor) kill() {
	s.reportKill()
	s.lastStop = doKill
	if s.tree.state == notStarted { // and now it never will start
		s.end()
		return
	}
	s.tree.signalGroup(syscall.SIGKILL)
	killChildren()
	s.signals.probe.stop() // otherwise the killed probe would be replaced by a new child
}

// reportKill tells lock what is about to be killed: the command (msgKilled), or only its orphans (msgOrphansKilled). If
// the kill interrupts work, lock also needs msgFenced, and fence() may never have run to send that.
func (s *supervisor) reportKill() {
	switch {
	case s.lastStop == doKill: // already reported
	case !s.tree.commandHasExited():
		s.report(msgFenced)
		s.report(msgKilled)
	case s.hasOrphans():
		interruptsShutdown := s.tree.wasToldToStop() // the orphans are still shutting down, which counts as work
		fenceHasReported := s.lastStop == doFence
		if interruptsShutdown && !fenceHasReported {
			s.report(msgFenced)
		}
		s.report(msgOrphansKilled)
	}
}

func (s *supervisor) report(kind messageKind) { message{kind: kind}.send(s.toLock) }

// hasOrphans reports whether a command that has exited has left any process behind.
func (s *supervisor) hasOrphans() bool {
	return !isGroupGone(s.tree.group) || len(s.withoutHelper(children())) > 0
}

// end reports the result to lock, and ends the event loop.
func (s *supervisor) end() {
	s.ended = true
	s.signals.end()
	message{kind: msgEnded, number: int64(s.tree.exitCode)}.send(s.toLock)
}

// start starts the command.
func (s *supervisor) start() {
	err := s.tree.start(s.args, s.env)
	if err != nil {
		exitCode := notExecutable(s.args[0], err).Code
		message{kind: msgFailed, number: int64(exitCode), text: err.Error()}.send(s.toLock)
		s.ended = true
		return
	}
	message{kind: msgStarted, number: int64(s.tree.group)}.send(s.toLock)
	s.signals.begin()
	s.tree.watch()
}
