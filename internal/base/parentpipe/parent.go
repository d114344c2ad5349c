package parentpipe

import (
	"fmt"
	"os"
	"os/exec"
)

// Env names, in the environment of a child, the file descriptor of its end of the pipe.
const Env = "LEASENODE_PARENT_PIPE_FD"

// Pipe is the parent's side of a pipe. A nil Pipe does nothing.
type Pipe struct{ parent, child *os.File }

// Attach gives a command that is not started yet the child's end of a new pipe. It returns
// [errors.ErrUnsupported] where processes do not inherit file descriptors.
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

// Started closes the child's end in this process. Call it when the command was started, or
// could not be.
func (p *Pipe) Started() {
	if p != nil {
		_ = p.child.Close()
	}
}

// Close tells the child that its parent is gone.
func (p *Pipe) Close() {
	if p != nil {
		_ = p.parent.Close()
	}
}
