package proccluster

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/leasenode/leasenode/internal/base/parentpipe"
)

// Command is a program to run.
type Command struct {
	// Name names the process in messages.
	Name string
	Path string
	Args []string
	// Env is the environment; nil inherits it. LEASENODE_ variables are removed, because they
	// configure the parent.
	Env []string
	// Dir is the working directory; empty inherits it.
	Dir string
	// Log is the file to which the output is appended.
	Log string
	// Stdin and Stdout optionally connect the process to pipes. By default it has no input and
	// writes to Log.
	Stdin, Stdout *os.File
}

// Process is a started command. It is safe for concurrent use.
type Process struct {
	command Command
	cmd     *exec.Cmd
	// logStart is the offset in the log at which this run begins.
	logStart atomic.Int64
	done     chan struct{}
}

// Start starts a command in its own process group, so that Ctrl-C reaches only the parent. The
// caller must call [Process.Kill] or [Process.Stop].
func Start(c Command) (*Process, error) {
	log, err := os.OpenFile(c.Log, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return nil, fmt.Errorf("open the log of %s: %w", c.Name, err)
	}
	defer func() { _ = log.Close() }() // the process has its own descriptor

	end, err := log.Seek(0, io.SeekEnd)
	if err != nil {
		return nil, fmt.Errorf("open the log of %s: %w", c.Name, err)
	}

	cmd := exec.Command(c.Path, c.Args...)
	cmd.Dir = c.Dir
	cmd.Stdout = log
	cmd.Stderr = log
	if c.Stdin != nil {
		cmd.Stdin = c.Stdin
	}
	if c.Stdout != nil {
		cmd.Stdout = c.Stdout
	}

	cmd.Env = withoutLeasenodeVariables(c.Env)
	cmd.SysProcAttr = attributes()
	p := &Process{command: c, cmd: cmd, done: make(chan struct{})}
	p.logStart.Store(end)
	if err := p.start(); err != nil {
		return nil, fmt.Errorf("start %s: %w", c.Name, err)
	}
	return p, nil
}

// start starts the process, and a goroutine that closes p.done when it exits. The child inherits a pipe, by
// which it notices if this process dies.
func (p *Process) start() error {
	parent, err := parentpipe.Attach(p.cmd)
	switch {
	case errors.Is(err, errors.ErrUnsupported):
		parent = nil // the methods of a nil pipe do nothing
	case err != nil:
		return err
	}

	err = p.cmd.Start()
	parent.Started()
	if err != nil {
		parent.Close()
		return err
	}

	go func() {
		_ = p.cmd.Wait() // its result is in the process state
		parent.Close()
		close(p.done)
	}()
	return nil
}

// withoutLeasenodeVariables removes LEASENODE_ variables from env.
func withoutLeasenodeVariables(env []string) []string {
	if env == nil {
		env = os.Environ()
	}
	rest := []string{} // nil would inherit the whole environment
	for _, pair := range env {
		if !strings.HasPrefix(pair, "LEASENODE_") {
			rest = append(rest, pair)
		}
	}
	return rest
}

// PID returns the process id.
func (p *Process) PID() int { return p.cmd.Process.Pid }

// String names the process in messages.
func (p *Process) String() string {
	return p.command.Name + " (process " + strconv.Itoa(p.PID()) + ")"
}

// Done returns a channel that is closed when the process exits.
func (p *Process) Done() <-chan struct{} { return p.done }

// Running reports whether the process is still running.
func (p *Process) Running() bool {
	select {
	case <-p.done:
		return false
	default:
		return true
	}
}

// Signal sends a signal. It returns nil if the process has already exited.
func (p *Process) Signal(s os.Signal) error {
	if err := p.cmd.Process.Signal(s); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return fmt.Errorf("send %v to %s: %w", s, p, err)
	}
	return nil
}

// Terminate sends SIGTERM.
func (p *Process) Terminate() error { return p.Signal(termination) }

// Kill kills the process and waits for it to exit. It is idempotent.
func (p *Process) Kill() error {
	if err := p.Signal(os.Kill); err != nil {
		return err
	}
	<-p.done
	return nil
}

// Stop terminates the process and waits for it to exit. After timeout, it kills the process and
// returns an error.
func (p *Process) Stop(timeout time.Duration) error {
	if err := p.Terminate(); err != nil {
		return err
	}
	timer := time.NewTimer(timeout)
	defer timer.Stop()

	select {
	case <-p.done:
		return nil
	case <-timer.C:
		timedOut := fmt.Errorf("%s did not stop within %v and was killed; see %s",
			p.command.Name, timeout, p.command.Log)
		killErr := p.Kill()
		return errors.Join(timedOut, killErr)
	}
}

// ExitCode returns the exit code of an exited process, or -1 if a signal killed it.
func (p *Process) ExitCode() int { return p.cmd.ProcessState.ExitCode() }

// ExitReason returns the exit status and, unless a signal killed the process, its last logged
// error.
func (p *Process) ExitReason() string {
	state := p.cmd.ProcessState
	if status, ok := state.Sys().(syscall.WaitStatus); ok && status.Signaled() {
		return state.String()
	}

	last := ""
	for line := range strings.Lines(p.output(maxErrorBytes)) {
		if isError(line) {
			last = line
		}
	}

	if last != "" {
		return state.String() + "; last logged error: " + strings.TrimSuffix(last, "\n")
	}
	return state.String()
}

// isError reports whether a line of a log has an error.
func isError(line string) bool {
	for _, start := range []string{"leasenode: ", "panic: ", "fatal error: "} {
		if strings.HasPrefix(line, start) {
			return true
		}
	}
	return strings.Contains(line, "[ERROR]")
}

// Tree returns the process followed by all its descendants. leaves has those among them that have no children.
// Except on Linux, it needs pgrep.
func (p *Process) Tree() (all, leaves []*os.Process) { return Tree(p.cmd.Process) }

// Tree is [Process.Tree] for any process.
func Tree(root *os.Process) (all, leaves []*os.Process) {
	all = []*os.Process{root}
	for i := 0; i < len(all); i++ { // all grows as children are found
		children := childPIDs(all[i].Pid)
		if len(children) == 0 {
			leaves = append(leaves, all[i])
		}
		for field := range strings.FieldsSeq(children) {
			pid, _ := strconv.Atoi(field)
			if child, err := os.FindProcess(pid); err == nil {
				all = append(all, child)
			}
		}
	}
	return all, leaves
}

// childPIDs returns the IDs of a process's children, separated by white space. It returns none if
// the process has exited.
func childPIDs(pid int) string {
	lists, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/children", pid))
	if lists == nil {
		children, _ := exec.Command("pgrep", "-P", strconv.Itoa(pid)).Output()
		return string(children)
	}

	var children []byte
	for _, list := range lists {
		ofThread, _ := os.ReadFile(list)
		children = append(children, ofThread...)
	}
	return string(children)
}
