package main

import (
	"bufio"
	"context"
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
)

// This file runs the holder processes, which are either built-in holders or instances of the user's workload.
// It starts them, reads their reports from standard output, injects faults into them, and stops them. Each has
// its own process group, so that a signal also reaches its children.

// stopTimeout is the grace period between SIGTERM and SIGKILL.
const stopTimeout = 5 * time.Second

// holderSpec describes how to start a holder process.
type holderSpec struct {
	name string
	args []string // the first is the executable
	env  []string // added to the harness's environment
	log  string   // the file for its standard error

	partition func() (heal func()) // disconnects it from the cluster
}

// holderSet manages the holder processes. The fault injector pauses and resumes them by index, through the
// methods of [faults.Target].
type holderSet struct {
	now    func() time.Duration
	sink   interface{ AddEvent(history.NodeEvent) }
	onLine func(holder string, line workload.Line) // receives each line that a holder reports

	running []*holderProcess
}

// holderProcess is a started holder.
type holderProcess struct {
	name        string
	spec        holderSpec
	cmd         *exec.Cmd
	stdin       io.Closer
	log         *os.File
	started     chan struct{} // closed at its first output, or at EOF
	done        chan struct{} // closed once it has exited and its output is consumed
	protocolErr error         // its output was not a valid report; read after done

	mu             sync.Mutex
	terminating    bool  // the harness is ending it
	paused         bool  // by StopHolder
	unexpectedExit error // why it exited, if the harness did not end it; read after done
}

// start starts a holder process, and consumes its output in the background.
func (set *holderSet) start(spec holderSpec) error {
	hp := &holderProcess{
		name:    spec.name,
		spec:    spec,
		cmd:     exec.Command(spec.args[0], spec.args[1:]...),
		started: make(chan struct{}),
		done:    make(chan struct{}),
	}
	hp.cmd.Env = append(os.Environ(), spec.env...)
	ownGroup(hp.cmd)
	var err error
	hp.log, err = os.OpenFile(spec.log, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
	if err != nil {
		return err
	}

	hp.cmd.Stderr = hp.log
	stdout, err := hp.cmd.StdoutPipe()
	if err != nil {
		return errors.Join(err, hp.log.Close())
	}
	hp.stdin, err = hp.cmd.StdinPipe()
	if err != nil {
		return errors.Join(err, hp.log.Close())
	}

	if err := hp.cmd.Start(); err != nil {
		return errors.Join(fmt.Errorf("start %s: %w", strings.Join(spec.args, " "), err), hp.log.Close())
	}
	set.running = append(set.running, hp)
	set.recordEvent(hp, "started", "")
	go set.readReports(hp, stdout) // joined by done
	return nil
}

// readReports consumes a holder's output until it exits.
func (set *holderSet) readReports(hp *holderProcess, pipe io.Reader) {
	defer close(hp.done)
	stdout := bufio.NewReader(pipe)
	_, _ = stdout.Peek(1) // wait for the first output; Scan reports any error
	close(hp.started)
	hp.protocolErr = workload.Scan(stdout, func(line workload.Line) { set.onLine(hp.name, line) })
	if hp.protocolErr != nil {
		hp.protocolErr = fmt.Errorf("%s: invalid workload output: %w", hp.name, hp.protocolErr)
		_, _ = io.Copy(io.Discard, stdout) // so that its writes do not block
	}

	err := hp.cmd.Wait()
	hp.mu.Lock()
	defer hp.mu.Unlock()
	if !hp.terminating {
		hp.unexpectedExit = err
		if err == nil {
			hp.unexpectedExit = errors.New("exit status 0")
		}
	}

	detail := "stopped by the harness"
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
	signal, what := resumeGroup, "continued"
	if paused {
		signal, what = pauseGroup, "stopped"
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

// allStarted reports whether every holder has printed something or exited.
func (set *holderSet) allStarted() bool {
	for _, hp := range set.running {
		select {
		case <-hp.started:
		default:
			return false
		}
	}
	return true
}

// stop terminates all holders and waits for them. It returns their protocol errors and unexpected
// exits.
func (set *holderSet) stop() error {
	// If the run was interrupted early, a holder may not have printed its header line yet. Terminating it now
	// would look like a protocol error, so wait for that line.
	poll(context.Background(), stopTimeout, set.allStarted)
	for _, hp := range set.running {
		hp.signalExit(terminateGroup)
	}
	deadline := time.Now().Add(stopTimeout)
	var errs []error
	for _, hp := range set.running {
		errs = append(errs, hp.wait(deadline))
	}
	return errors.Join(errs...)
}

// signalExit sends the process a signal that makes it exit.
func (hp *holderProcess) signalExit(signal func(*exec.Cmd) error) {
	hp.mu.Lock()
	defer hp.mu.Unlock()
	hp.terminating = !hp.hasExited()
	if hp.terminating {
		_ = resumeGroup(hp.cmd) // a paused process would not handle SIGTERM
		_ = signal(hp.cmd)
	}
	_ = hp.stdin.Close()
}

// wait waits for the process to exit, and kills it at the deadline. It returns its protocol error
// and unexpected exit.
func (hp *holderProcess) wait(deadline time.Time) error {
	select {
	case <-hp.done:
	case <-time.After(time.Until(deadline)):
		_ = killAll(hp.cmd)
		<-hp.done
	}
	_ = killAll(hp.cmd) // leftover children
	err := errors.Join(hp.protocolErr, hp.log.Close())
	if hp.unexpectedExit != nil {
		err = errors.Join(err,
			fmt.Errorf("%s exited unexpectedly: %w (see %s)", hp.name, hp.unexpectedExit, filepath.Base(hp.log.Name())))
	}
	return err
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
		hp.signalExit(killAll)
	}

	// The process is exiting, so healing starts a new one. That changes the holders' indexes.
	set.running = slices.Delete(set.running, n, n+1)
	err = hp.wait(time.Now().Add(stopTimeout))
	return func() error { return set.start(hp.spec) }, err
}
