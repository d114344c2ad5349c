package cluster

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"sync"
	"time"

	"github.com/leasenode/leasenode/internal/base/proccluster"
	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/jepsen-like/internal/control"
)

// process is one run of a node. The node may be a chaosnode, the build that supports clock and disk faults. The harness
// sets those by writing commands to its standard input, and reads responses and events from its standard output; see
// package control.
type process struct {
	*proccluster.Process
	// exited is closed by [member.watchExit], after it has recorded the process's exit.
	exited chan struct{}
	wg     sync.WaitGroup

	// [member.timeToExit] reads these to decide whether the process is about to exit. They need no lock, because
	// only the goroutine that injects faults uses them.
	terminating bool // it was sent SIGTERM
	paused      bool // by SIGSTOP
	writeFailed bool // it has reported a failed log write

	// commands and responses connect to a chaosnode. They are nil for leasenode.
	commands  io.WriteCloser
	responses chan control.Response
	// outputDone is closed at the end of the node's output. Only then may killDetail be read: the step of a snapshot at
	// which a disk fault made the node kill itself, or "" if none did.
	outputDone chan struct{}
	killDetail string
	number     int // of the last command

	mu     sync.Mutex
	killed bool // by the harness
}

// launch starts a process.
func launch(c proccluster.Command, program Program) (*process, error) {
	p := &process{exited: make(chan struct{})}
	if program == Chaosnode {
		return p, p.launchControlled(c)
	}
	var err error
	p.Process, err = proccluster.Start(c)
	return p, err
}

// launchControlled starts a chaosnode with pipes for the protocol of package control.
func (p *process) launchControlled(c proccluster.Command) error {
	nodeIn, commands, err := os.Pipe()
	if err != nil {
		return err
	}
	defer nodeIn.Close()
	responses, nodeOut, err := os.Pipe()
	if err != nil {
		return errors.Join(err, commands.Close())
	}
	defer nodeOut.Close()

	c.Stdin = nodeIn
	c.Stdout = nodeOut
	p.Process, err = proccluster.Start(c)
	if err != nil {
		return errors.Join(err, commands.Close(), responses.Close())
	}

	p.commands = commands

	// sendCommand does not wait for a paused node. When that node resumes, its responses pile up here until the next
	// command. The buffer keeps them from blocking readOutput.
	p.responses = make(chan control.Response, 1000)
	p.outputDone = make(chan struct{})
	p.wg.Go(func() {
		defer commands.Close()
		defer responses.Close()
		defer close(p.outputDone)
		p.readOutput(responses)
	})
	return nil
}

// readOutput dispatches a chaosnode's output until EOF.
func (p *process) readOutput(in io.Reader) {
	defer close(p.responses)
	lines := json.NewDecoder(in)
	for {
		var response control.Response
		if err := lines.Decode(&response); err != nil {
			return
		}
		switch {
		case response.Event == nil:
			p.responses <- response
		case response.Event.What == faults.Killed:
			// [member.watchExit] records this event, once the process has exited.
			p.killDetail = response.Event.Detail
		}
	}
}

// awaitOutput waits for an exited process's output, and returns killDetail.
func (p *process) awaitOutput() string {
	if p.outputDone == nil {
		return ""
	}
	<-p.outputDone
	return p.killDetail
}

// commandTimeout allows for a node that is still starting.
const commandTimeout = 20 * time.Second

// sendCommand sends c to a chaosnode and waits for it to take effect. It does not wait for a paused
// node, which applies c when it resumes.
func (p *process) sendCommand(c control.Command) error {
	p.number++
	c.Number = p.number
	if err := json.NewEncoder(p.commands).Encode(c); err != nil {
		return p.ignoreIfExiting(fmt.Errorf("send command: %w", err))
	}
	if p.paused {
		return nil
	}

	timeout := time.NewTimer(commandTimeout)
	defer timeout.Stop()
	for {
		select {
		case response, ok := <-p.responses:
			switch {
			case !ok:
				return p.ignoreIfExiting(errors.New("node sent invalid control output"))
			case response.Error != "":
				return errors.New(response.Error)
			case response.Number >= c.Number: // a lower number belongs to a command that nobody waited for
				p.writeFailed = response.DiskFailed
				return nil
			}
		case <-timeout.C:
			return fmt.Errorf("node did not acknowledge a command within %v", commandTimeout)
		}
	}
}

// ignoreIfExiting returns nil if the process exits within a second, and otherwise err. Faults make nodes exit at any
// time, so a command that fails for that reason is no error.
func (p *process) ignoreIfExiting(err error) error {
	select {
	case <-p.exited:
		return nil
	case <-time.After(time.Second):
		return err
	}
}

// kill kills the process and waits for it to exit.
func (p *process) kill() error {
	p.mu.Lock()
	p.killed = true
	p.mu.Unlock()
	err := p.Process.Kill()
	if err == nil {
		<-p.exited
		p.wg.Wait()
	}
	return err
}

func (p *process) wasKilled() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.killed
}
