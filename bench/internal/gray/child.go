package gray

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
)

// TrialCommand is the first argument of the child process that runs a trial. The second is the
// trial as JSON. The child prints a newline when it is ready, injects the fault when its input
// is closed, and prints the result as JSON.
const TrialCommand = "trial"

// child is the process of a trial. It has set up its cluster, and waits for finish.
type child struct {
	cmd *exec.Cmd
	in  io.Closer
	out io.Reader
}

// startChild starts t in a process with a new network namespace, and waits until it is ready to inject the fault.
func startChild(ctx context.Context, t trial) (*child, error) {
	encoded, err := json.Marshal(t)
	if err != nil {
		return nil, err
	}
	cmd := exec.CommandContext(ctx, "/proc/self/exe", TrialCommand, string(encoded))
	cmd.Stderr = os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET, Pdeathsig: syscall.SIGKILL}
	// Only root can create a network namespace, so make the child the root of a new user namespace.
	if os.Geteuid() != 0 {
		cmd.SysProcAttr.Cloneflags |= syscall.CLONE_NEWUSER
		cmd.SysProcAttr.UidMappings = []syscall.SysProcIDMap{{HostID: os.Geteuid(), Size: 1}}
		cmd.SysProcAttr.GidMappings = []syscall.SysProcIDMap{{HostID: os.Getegid(), Size: 1}}
	}

	in, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}

	if err := cmd.Start(); err != nil {
		return nil, fmt.Errorf("start a process in a new network namespace: %w", err)
	}
	_, err = out.Read(make([]byte, 1)) // the newline that says that the child is ready
	if err != nil {
		exitErr := cmd.Wait()
		return nil, cmp.Or(exitErr, err)
	}
	return &child{cmd: cmd, in: in, out: out}, nil
}

// finish lets the child inject its fault, and waits for its result.
func (c *child) finish() (result, error) {
	var r result
	closeErr := c.in.Close()
	decodeErr := json.NewDecoder(c.out).Decode(&r)
	if err := c.cmd.Wait(); err != nil {
		return r, err
	}
	return r, errors.Join(closeErr, decodeErr)
}

// ServeTrial runs a trial in the child process; see [TrialCommand].
func ServeTrial(ctx context.Context, encoded string) error {
	var t trial
	if err := json.Unmarshal([]byte(encoded), &t); err != nil {
		return err
	}
	r, err := t.run(ctx, func() {
		// Report that the trial is ready, and wait until the parent closes the input.
		fmt.Println()
		_, _ = io.Copy(io.Discard, os.Stdin)
	})
	if err != nil {
		return fmt.Errorf("%s: %w", filepath.Base(t.Dir), err)
	}
	return json.NewEncoder(os.Stdout).Encode(r)
}
