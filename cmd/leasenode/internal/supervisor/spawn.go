//go:build unix

package supervisor

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/leasenode/leasenode/holder"
)

// This file runs in "lock", the process of "leasenode lock" that holds the lease. It starts the guard, a child process
// that runs the user's command and kills it before the lease expires. They have a pipe in each direction.

// startGuard starts the guard process.
//
// The guard inherits its pipes under the descriptor numbers that they have here. exec.Cmd.ExtraFiles would move them to
// 3 and 4, and so replace descriptors that are meant for the command, as in "leasenode lock ... 3<input".
func (c Command) startGuard(l Lease) (*guardProcess, error) {
	guardIn, toGuard, err := os.Pipe()
	if err != nil {
		return nil, fmt.Errorf("start the guard of %q: %w", l.Key(), err)
	}
	defer func() { _ = guardIn.Close() }()

	fromGuard, guardOut, err := os.Pipe()
	if err != nil {
		return nil, errors.Join(fmt.Errorf("start the guard of %q: %w", l.Key(), err), toGuard.Close())
	}
	defer func() { _ = guardOut.Close() }()
	g := &guardProcess{
		command:   c,
		lease:     l,
		messages:  make(chan message),
		toGuard:   toGuard,
		fromGuard: fromGuard,
		clock:     holder.NewClock(),
		// In "leasenode lock", the guard kills a fenced command after half of the margin. If it has not done so after
		// three quarters, the lock process does, which is still before the lease expires.
		backstop: backstop{wait: c.Margin * 3 / 4},
	}
	if err := g.start(guardIn, guardOut); err != nil {
		return nil, errors.Join(
			fmt.Errorf("start the guard of %q: %w", l.Key(), err),
			toGuard.Close(),
			fromGuard.Close(),
		)
	}
	g.wg.Go(func() { receive(fromGuard, g.messages) })
	return g, nil
}

// start runs this binary again, as "leasenode guard IN OUT GRACE -- COMMAND...". IN and OUT are the descriptor
// numbers of the guard's ends of the pipes.
func (g *guardProcess) start(in, out *os.File) error {
	for _, pipe := range []*os.File{in, out} {
		// Clear the close-on-exec flag, which Go sets on every descriptor.
		if _, err := unix.FcntlInt(pipe.Fd(), unix.F_SETFD, 0); err != nil {
			return fmt.Errorf("make pipe inheritable: %w", err)
		}
	}
	exe, err := executable()
	if err != nil {
		return err
	}
	c := g.command
	number := func(pipe *os.File) string { return strconv.FormatUint(uint64(pipe.Fd()), 10) }
	args := append([]string{"guard", number(in), number(out), c.Grace.String(), "--"}, c.Args...)
	g.cmd = exec.Command(exe, args...)
	g.cmd.Args[0] = c.Name
	g.cmd.Env = c.Env
	g.cmd.Stdin = c.Stdin
	g.cmd.Stdout = c.Stdout
	g.cmd.Stderr = c.Stderr
	g.cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // signals to lock's group are not for the guard
	return g.cmd.Start()
}

// join closes the pipe to the guard and waits for it to exit.
func (g *guardProcess) join() {
	_ = g.toGuard.Close()
	for range g.messages { // unread ones would block the guard
	}
	g.wg.Wait()
	_ = g.fromGuard.Close()
	_ = g.cmd.Wait() // the exit status is irrelevant
}
