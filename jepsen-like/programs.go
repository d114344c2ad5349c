package main

import (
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

// stopTimeout is how long a program has to end after it was asked to.
const stopTimeout = 5 * time.Second

// program is a holder, in a process of its own that tells what it believes.
type program struct {
	name string
	args []string // the first is the executable
	env  []string // beside the harness's own
	log  string   // the file for its standard error
}

// programs are those that run. They can be stopped by number, as a [faults.Target]'s
// holders.
type programs struct {
	now    func() time.Duration
	sink   interface{ AddEvent(history.NodeEvent) }
	ledger *workload.Ledger

	running []*holderProcess
}

// holderProcess is a program under way.
type holderProcess struct {
	name  string
	cmd   *exec.Cmd
	stdin io.Closer
	log   *os.File
	done  chan struct{} // closed when it has ended and all it wrote was read
	fault error         // of what it wrote; to be read when done

	mu          sync.Mutex
	terminating bool  // it was asked to
	stopped     bool  // by StopHolder
	exit        error // how it ended; to be read when done
}

// start starts one more program.
func (ps *programs) start(p program) error {
	hp := &holderProcess{name: p.name, cmd: exec.Command(p.args[0], p.args[1:]...), done: make(chan struct{})}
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

// follow reads what a program tells until it ends.
func (ps *programs) follow(hp *holderProcess, stdout io.Reader) {
	defer close(hp.done)
	hp.fault = workload.Scan(stdout, func(line workload.Line) { ps.ledger.Take(hp.name, line) })
	if hp.fault != nil {
		hp.fault = fmt.Errorf("%s cannot be judged: %w", hp.name, hp.fault)
		_, _ = io.Copy(io.Discard, stdout) // so that it is not stuck in a write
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
	detail := "as it was asked to"
	if hp.exit != nil {
		detail = hp.exit.Error()
	}
	ps.recordEvent(hp, "exited", detail)
}

func (ps *programs) recordEvent(hp *holderProcess, what, detail string) {
	ps.sink.AddEvent(history.NodeEvent{Node: hp.name, What: what, At: ps.now(), Detail: detail})
}

// Holders returns how many there are.
func (ps *programs) Holders() int { return len(ps.running) }

// StopHolder implements a part of [faults.Target].
func (ps *programs) StopHolder(n int) error { return ps.running[n].setPaused(ps, true) }

// ContinueHolder implements a part of [faults.Target].
func (ps *programs) ContinueHolder(n int) error { return ps.running[n].setPaused(ps, false) }

// setPaused stops a program or lets it go on. One that has ended does neither.
func (hp *holderProcess) setPaused(ps *programs, still bool) error {
	hp.mu.Lock()
	defer hp.mu.Unlock()
	if hp.hasEnded() || hp.stopped == still {
		return nil
	}
	signal, what := resumeGroup, "continued"
	if still {
		signal, what = pauseGroup, "stopped"
	}
	if err := signal(hp.cmd); err != nil {
		return fmt.Errorf("%s could not be %s: %w", hp.name, what, err)
	}
	hp.stopped = still
	ps.recordEvent(hp, what, "")
	return nil
}

func (hp *holderProcess) hasEnded() bool {
	select {
	case <-hp.done:
		return true
	default:
		return false
	}
}

// stop asks all programs to end and sees to it that they do. It returns what was wrong
// with any: one that ended by itself, or wrote what cannot be judged.
func (ps *programs) stop() error {
	for _, hp := range ps.running {
		hp.mu.Lock()
		hp.terminating = !hp.hasEnded()
		if hp.terminating {
			_ = resumeGroup(hp.cmd) // what fails here has ended
			_ = terminateGroup(hp.cmd)
		}
		hp.mu.Unlock()
		_ = hp.stdin.Close()
	}
	deadline := time.After(stopTimeout)
	var errs []error
	for _, hp := range ps.running {
		select {
		case <-hp.done:
		case <-deadline:
			_ = killAll(hp.cmd)
			<-hp.done
		}
		_ = killAll(hp.cmd) // whatever it has left behind
		errs = append(errs, hp.fault, hp.log.Close())
		if hp.exit != nil {
			errs = append(errs, fmt.Errorf("%s ended by itself: %w (its words are in %s)", hp.name, hp.exit, filepath.Base(hp.log.Name())))
		}
	}
	return errors.Join(errs...)
}
