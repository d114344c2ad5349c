package main

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/nemesis"
	"github.com/leasenode/leasenode/jepsen-like/internal/workload"
	"github.com/leasenode/leasenode/jepsen-like/reporter"
)

// This file runs the holder processes, which are either built-in holders or instances of the user's workload.
// It starts them, reads their reports from standard output, injects faults into them, and stops them. Each has
// its own process group, so that a signal also reaches its children.

// stopTimeout is the grace period between SIGTERM and SIGKILL.
const stopTimeout = 5 * time.Second

// restartInterval is the least time between two starts of a holder that keeps exiting.
const restartInterval = time.Second

// holderSpec describes how to start a holder process.
type holderSpec struct {
	name string
	args []string // the first is the executable
	env  []string // added to the harness's environment
	log  string   // the file for all its output other than reports

	partition func() (heal func()) // disconnects it from the cluster
}

// holderSet manages the holder processes. The fault injector pauses and resumes them by index, through the
// methods of [faults.Target].
type holderSet struct {
	now    func() time.Duration
	sink   interface{ AddEvent(history.NodeEvent) }
	ledger *workload.Ledger // receives the holders' reports
	key    func() string    // returns the key of reports that name none

	running []*holderProcess
	notes   []string // the problems that [holderSet.finish] has tolerated
}

// holderProcess is a started holder.
type holderProcess struct {
	name          string
	spec          holderSpec
	cmd           *exec.Cmd
	killGroup     func() // see startGuarded
	stdin         io.Closer
	stdout        io.ReadCloser
	log           *os.File
	startedAt     time.Duration
	done          chan struct{} // closed once it has exited and its output is consumed
	invalidReport error         // the first line that only began like a report; read after done

	mu             sync.Mutex
	terminating    bool  // the harness is ending it
	paused         bool  // by StopHolder
	unexpectedExit error // why it exited, if the harness did not end it; read after done
}

// start starts a holder process, and adds it to the set.
func (set *holderSet) start(spec holderSpec) error {
	hp, err := set.launch(spec)
	if err == nil {
		set.running = append(set.running, hp)
	}
	return err
}

// launch starts a holder process, and consumes its output in the background.
func (set *holderSet) launch(spec holderSpec) (*holderProcess, error) {
	hp := &holderProcess{
		name:      spec.name,
		spec:      spec,
		cmd:       exec.Command(spec.args[0], spec.args[1:]...),
		startedAt: set.now(),
		done:      make(chan struct{}),
	}
	hp.cmd.Env = append(os.Environ(), spec.env...)
	ownGroup(hp.cmd)
	var err error
	hp.log, err = os.OpenFile(spec.log, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
	if err != nil {
		return nil, err
	}

	hp.cmd.Stderr = hp.log
	hp.stdout, err = hp.cmd.StdoutPipe()
	if err != nil {
		return nil, errors.Join(err, hp.log.Close())
	}
	hp.stdin, err = hp.cmd.StdinPipe()
	if err != nil {
		return nil, errors.Join(err, hp.log.Close())
	}

	hp.killGroup, err = startGuarded(hp.cmd)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("start %s: %w", strings.Join(spec.args, " "), err), hp.log.Close())
	}
	set.recordEvent(hp, "started", "")
	go set.readReports(hp) // joined by done
	return hp, nil
}

// readReports consumes a holder's output until it exits.
func (set *holderSet) readReports(hp *holderProcess) {
	defer close(hp.done)
	hp.invalidReport = workload.Scan(hp.stdout, hp.log, func(line workload.Line) {
		if line.EpochOnly {
			line.Grant.Key = set.key()
			line.At = reporter.Now()
		}
		set.ledger.Take(hp.name, line)
	})

	err := hp.cmd.Wait()
	hp.mu.Lock()
	defer hp.mu.Unlock()
	if !hp.terminating {
		hp.unexpectedExit = err
		if err == nil {
			hp.unexpectedExit = errors.New("exit status 0")
		}
	}

	detail := history.StoppedByHarness
	if hp.unexpectedExit != nil {
		detail = hp.unexpectedExit.Error()
	}
	set.recordEvent(hp, "exited", detail)
}

func (set *holderSet) recordEvent(hp *holderProcess, what, detail string) {
	set.sink.AddEvent(history.NodeEvent{Node: hp.name, What: what, At: set.now(), Detail: detail})
}

// Holders implements [faults.Target].
func (set *holderSet) Holders() int { return len(set.running) }

// StopHolder pauses holder n with SIGSTOP.
func (set *holderSet) StopHolder(n int) error { return set.running[n].setPaused(set, true) }

// ContinueHolder resumes holder n with SIGCONT.
func (set *holderSet) ContinueHolder(n int) error { return set.running[n].setPaused(set, false) }

// setPaused pauses or resumes the process, unless it has exited.
func (hp *holderProcess) setPaused(set *holderSet, paused bool) error {
	hp.mu.Lock()
	defer hp.mu.Unlock()
	if hp.hasExited() || hp.paused == paused {
		return nil
	}
	signal, what := resumeTree, "continued"
	if paused {
		signal, what = pauseTree, "stopped"
	}
	if err := signal(hp.cmd); err != nil {
		return fmt.Errorf("%s could not be %s: %w", hp.name, what, err)
	}
	hp.paused = paused
	set.recordEvent(hp, what, "")
	return nil
}

func (hp *holderProcess) hasExited() bool {
	select {
	case <-hp.done:
		return true
	default:
		return false
	}
}

// allExited reports whether no holder is left.
func (set *holderSet) allExited() bool {
	return !slices.ContainsFunc(set.running, func(hp *holderProcess) bool { return !hp.hasExited() })
}

// restartExited does what a service manager would, because a leader may exit when it loses its lease. If it cannot
// restart a holder, it tries again at the next call.
func (set *holderSet) restartExited() {
	if !set.ledger.ReportsOnlyWrites() {
		return
	}
	for n, hp := range set.running {
		if !hp.hasExited() || set.now() < hp.startedAt+restartInterval {
			continue
		}
		if errors.Is(hp.invalidReport, workload.ErrNoEpoch) {
			continue // so that stop returns it
		}
		next, err := set.launch(hp.spec)
		if err == nil {
			set.running[n] = next
			err = set.finish(hp, time.Now())
		}
		set.note(err)
	}
}

// note adds err to set.notes, unless it is nil or known.
func (set *holderSet) note(err error) {
	if err != nil && !slices.Contains(set.notes, err.Error()) {
		set.notes = append(set.notes, err.Error())
	}
}

// stop terminates all holders, and returns the errors of [holderSet.finish].
func (set *holderSet) stop() error {
	for _, hp := range set.running {
		hp.signalExit(terminateGroup)
	}
	deadline := time.Now().Add(stopTimeout)
	var errs []error
	for _, hp := range set.running {
		errs = append(errs, set.finish(hp, deadline))
	}
	return errors.Join(errs...)
}

// signalExit sends the process a signal that makes it exit.
func (hp *holderProcess) signalExit(signal func(*exec.Cmd) error) {
	hp.mu.Lock()
	defer hp.mu.Unlock()
	hp.terminating = !hp.hasExited()
	if hp.terminating {
		_ = resumeTree(hp.cmd) // a paused process would not handle SIGTERM
		_ = signal(hp.cmd)
	}
	_ = hp.stdin.Close()
}

// finish waits for a process to exit, and kills it at the deadline.
//
// An invalid report or an unexpected exit is an error, because the holder's reports are then incomplete. A workload
// that reports only writes claims nothing that a missing line could falsify, so it only gets a note, unless it
// may have written without a lease.
func (set *holderSet) finish(hp *holderProcess, deadline time.Time) error {
	select {
	case <-hp.done:
	case <-time.After(time.Until(deadline)):
		hp.signalExit(killTree)
		_ = hp.stdout.Close() // a daemon that it has started may keep the pipe open
		<-hp.done
	}
	hp.killGroup() // leftover children

	var problems []error
	if hp.invalidReport != nil {
		problems = append(problems, fmt.Errorf("%s printed an invalid report: %w", hp.name, hp.invalidReport))
	}
	if hp.unexpectedExit != nil {
		problems = append(problems,
			fmt.Errorf("%s exited by itself: %w (see holders/%s)", hp.name, hp.unexpectedExit, filepath.Base(hp.spec.log)))
	}
	if !set.ledger.ReportsOnlyWrites() || errors.Is(hp.invalidReport, workload.ErrNoEpoch) {
		return errors.Join(errors.Join(problems...), hp.log.Close())
	}
	for _, problem := range problems {
		set.note(problem)
	}
	return hp.log.Close()
}

// disable partitions, pauses, terminates or kills the named holder, and returns a function that undoes that.
func (set *holderSet) disable(name string, kind nemesis.Kind) (heal func() error, err error) {
	n := slices.IndexFunc(set.running, func(hp *holderProcess) bool { return hp.name == name })
	hp := set.running[n]
	switch kind {
	case nemesis.PartitionOwner:
		reconnect := hp.spec.partition()
		heal = func() error {
			reconnect()
			return nil
		}
		return heal, nil
	case nemesis.PauseOwner:
		err = set.StopHolder(n)
		return func() error { return set.ContinueHolder(n) }, err
	case nemesis.TerminateOwner:
		hp.signalExit(terminateGroup)
	default:
		hp.signalExit(killTree)
	}

	// The process is exiting, so healing starts a new one. That changes the holders' indexes.
	set.running = slices.Delete(set.running, n, n+1)
	err = set.finish(hp, time.Now().Add(stopTimeout))
	return func() error { return set.start(hp.spec) }, err
}
