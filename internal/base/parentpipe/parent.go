package parentpipe

import (
	"fmt"
	"os"
	"os/exec"
)

// Env is the environment variable that holds the child's file descriptor.
const Env = "LEASENODE_PARENT_PIPE_FD"

// Pipe is the parent's side of a pipe. A nil Pipe does nothing.
type Pipe struct{ parent, child *os.File }

// Attach creates a pipe to cmd, which must not have started. It returns [errors.ErrUnsupported] on
// platforms without inherited file descriptors.
func Attach(cmd *exec.Cmd) (*Pipe, error) {
	if err := supported(); err != nil {
		return nil, err
	}
	child, parent, err := os.Pipe()
	if err != nil {
		return nil, fmt.Errorf("create the pipe to a child process: %w", err)
	}
	cmd.ExtraFiles = append(cmd.ExtraFiles, child)
	const standardFiles = 3
	cmd.Env = append(cmd.Environ(), fmt.Sprintf("%s=%d", Env, standardFiles+len(cmd.ExtraFiles)-1))
	return &Pipe{parent, child}, nil
}

// Started closes the parent's copy of the child's end. Call it after cmd.Start, even on failure.
func (p *Pipe) Started() {
	if p != nil {
		_ = p.child.Close()
	}
}

// Close signals to the child that its parent is gone.
func (p *Pipe) Close() {
	if p != nil {
		_ = p.parent.Close()
	}
}
