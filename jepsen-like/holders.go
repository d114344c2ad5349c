package main

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/workload"
)

// stopTimeout is the grace period between SIGTERM and SIGKILL.
const stopTimeout = 5 * time.Second

// holderSpec describes how to start a holder process.
type holderSpec struct {
	name string
	args []string // the first is the executable
	env  []string // added to the harness's environment
	log  string   // the file for its standard error
}

// holderSet manages the holder processes. It implements the holder methods of [faults.Target].
type holderSet struct {
	now  func() time.Duration
	sink interface{ AddEvent(history.NodeEvent) }
	take func(holder string, line workload.Line)

	running []*holderProcess
}

// holderProcess is a started holder.
type holderProcess struct {
	name        string
	cmd         *exec.Cmd
	stdin       io.Closer
	log         *os.File
	started     chan struct{} // closed at its first output, or at EOF
	done        chan struct{} // closed once it has exited and its output is consumed
	protocolErr error         // protocol error; read after done

	mu          sync.Mutex
	terminating bool  // SIGTERM was sent
	stopped     bool  // by StopHolder
	exit        error // unexpected exit; read after done
}

func (ps *holderSet) start(p holderSpec) error {
	hp := &holderProcess{name: p.name, cmd: exec.Command(p.args[0], p.args[1:]...), started: make(chan struct{}), done: make(chan struct{})}
	hp.cmd.Env = append(os.Environ(), p.env...)
	ownGroup(hp.cmd)
	var err error
	if hp.log, err = os.Create(p.log); err != nil {
		return err
	}
	hp.cmd.Stderr = hp.log
	stdout, err := hp.cmd.StdoutPipe()
	if err != nil {
		return errors.Join(err, hp.log.Close())
	}
	if hp.stdin, err = hp.cmd.StdinPipe(); err != nil {
		return errors.Join(err, hp.log.Close())
	}
	if err := hp.cmd.Start(); err != nil {
		return errors.Join(fmt.Errorf("start %s: %w", strings.Join(p.args, " "), err), hp.log.Close())
	}
	ps.running = append(ps.running, hp)
	ps.recordEvent(hp, "started", "")
	go ps.follow(hp, stdout) // joined by done
	return nil
}

// follow consumes a holder's output until it exits.
func (ps *holderSet) follow(hp *holderProcess, pipe io.Reader) {
	defer close(hp.done)
	stdout := bufio.NewReader(pipe)
	_, _ = stdout.Peek(1) // Scan reports the error
	close(hp.started)
	hp.protocolErr = workload.Scan(stdout, func(line workload.Line) { ps.take(hp.name, line) })
	if hp.protocolErr != nil {
		hp.protocolErr = fmt.Errorf("%s: invalid workload output: %w", hp.name, hp.protocolErr)
		_, _ = io.Copy(io.Discard, stdout) // so that its writes do not block
	}
	err := hp.cmd.Wait()
	hp.mu.Lock()
	defer hp.mu.Unlock()
	if !hp.terminating {
		hp.exit = err
		if err == nil {
			hp.exit = errors.New("exit status 0")
		}
	}
	detail := "stopped by the harness"
	if hp.exit != nil {
		detail = hp.exit.Error()
	}
	ps.recordEvent(hp, "exited", detail)
}

func (ps *holderSet) recordEvent(hp *holderProcess, what, detail string) {
	ps.sink.AddEvent(history.NodeEvent{Node: hp.name, What: what, At: ps.now(), Detail: detail})
}

// Holders implements [faults.Target].
func (ps *holderSet) Holders() int { return len(ps.running) }

// StopHolder implements [faults.Target].
func (ps *holderSet) StopHolder(n int) error { return ps.running[n].setPaused(ps, true) }

// ContinueHolder implements [faults.Target].
func (ps *holderSet) ContinueHolder(n int) error { return ps.running[n].setPaused(ps, false) }

// setPaused pauses or resumes the process, unless it has exited.
func (hp *holderProcess) setPaused(ps *holderSet, paused bool) error {
	hp.mu.Lock()
	defer hp.mu.Unlock()
	if hp.hasExited() || hp.stopped == paused {
		return nil
	}
	signal, what := resumeGroup, "continued"
	if paused {
		signal, what = pauseGroup, "stopped"
	}
	if err := signal(hp.cmd); err != nil {
		return fmt.Errorf("%s could not be %s: %w", hp.name, what, err)
	}
	hp.stopped = paused
	ps.recordEvent(hp, what, "")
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

// awaitStarted waits up to stopTimeout for each holder's first output. After a short run, SIGTERM
// could otherwise precede the first line, and its absence is a protocol error.
func (ps *holderSet) awaitStarted() {
	timeout := time.After(stopTimeout)
	for _, hp := range ps.running {
		select {
		case <-hp.started:
		case <-timeout:
			return
		}
	}
}

// stop terminates all holders and waits for them. It returns their protocol errors and unexpected
// exits.
func (ps *holderSet) stop() error {
	ps.awaitStarted()
	for _, hp := range ps.running {
		hp.mu.Lock()
		hp.terminating = !hp.hasExited()
		if hp.terminating {
			_ = resumeGroup(hp.cmd) // fails only if it has exited
			_ = terminateGroup(hp.cmd)
		}
		hp.mu.Unlock()
		_ = hp.stdin.Close()
	}
	deadline := time.Now().Add(stopTimeout)
	var errs []error
	for _, hp := range ps.running {
		select {
		case <-hp.done:
		case <-time.After(time.Until(deadline)):
			_ = killAll(hp.cmd)
			<-hp.done
		}
		_ = killAll(hp.cmd) // leftover children
		errs = append(errs, hp.protocolErr, hp.log.Close())
		if hp.exit != nil {
			errs = append(errs, fmt.Errorf("%s exited unexpectedly: %w (see %s)", hp.name, hp.exit, filepath.Base(hp.log.Name())))
		}
	}
	return errors.Join(errs...)
}
