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
	"github.com/leasenode/leasenode/jepsen-like/internal/control"
)

// process is one run of a node.
type process struct {
	*proccluster.Process
	// exited is closed when the process has ended and its end was reported.
	exited chan struct{}
	joined sync.WaitGroup
	// terminating and stopped belong to the goroutine of the target's methods.
	terminating, stopped bool

	// commands is a chaosnode's standard input, answers what came back; else nil.
	commands io.WriteCloser
	results  chan control.Answer
	// heard is closed when all that it said was heard. Then fate says where it was when it
	// killed itself, as it was told to; "" if it did not.
	heard  chan struct{}
	fate   string
	number int // of the last command

	mu     sync.Mutex
	killed bool // by us, so that its end is no news
}

// launch starts a process. If it is a chaosnode, hear is called with what happens to it.
func launch(c proccluster.Command, program Program, hear func(control.Event)) (*process, error) {
	p := &process{exited: make(chan struct{})}
	if program == Chaosnode {
		return p, p.launchControlled(c, hear)
	}
	var err error
	p.Process, err = proccluster.Start(c)
	return p, err
}

func (p *process) launchControlled(c proccluster.Command, hear func(control.Event)) error {
	nodeIn, commands, err := os.Pipe()
	if err != nil {
		return err
	}
	defer nodeIn.Close()
	results, nodeOut, err := os.Pipe()
	if err != nil {
		return errors.Join(err, commands.Close())
	}
	defer nodeOut.Close()
	c.Stdin, c.Stdout = nodeIn, nodeOut
	if p.Process, err = proccluster.Start(c); err != nil {
		return errors.Join(err, commands.Close(), results.Close())
	}
	p.commands, p.results, p.heard = commands, make(chan control.Answer, 1000), make(chan struct{})
	p.joined.Go(func() {
		defer commands.Close()
		defer results.Close()
		defer close(p.heard)
		p.listen(results, hear)
	})
	return nil
}

// listen sorts what a chaosnode says, until it is gone.
func (p *process) listen(in io.Reader, hear func(control.Event)) {
	defer close(p.results)
	for lines := json.NewDecoder(in); ; {
		var a control.Answer
		switch {
		case lines.Decode(&a) != nil:
			return
		case a.Event == nil:
			p.results <- a
		case a.Event.What == control.Killed:
			p.fate = a.Event.Detail
		default:
			hear(*a.Event)
		}
	}
}

// lastHeard waits for the last that a process said which has ended, and returns its fate.
func (p *process) lastHeard() string {
	if p.heard == nil {
		return ""
	}
	<-p.heard
	return p.fate
}

// commandTimeout is how long a node may take to obey: it has just been started, maybe.
const commandTimeout = 20 * time.Second

// sendCommand has a chaosnode do c, and returns when that is in effect. One that stands still
// does it once it goes on.
func (p *process) sendCommand(c control.Command) error {
	p.number++
	c.Number = p.number
	if err := json.NewEncoder(p.commands).Encode(c); err != nil {
		return p.goneOr(fmt.Errorf("tell a node: %w", err))
	}
	if p.stopped {
		return nil
	}
	timeout := time.NewTimer(commandTimeout)
	defer timeout.Stop()
	for {
		select {
		case a, ok := <-p.results:
			switch {
			case !ok:
				return p.goneOr(errors.New("a node says what it should not, and goes on"))
			case a.Error != "":
				return errors.New(a.Error)
			case a.Number >= c.Number:
				return nil
			}
		case <-timeout.C:
			return fmt.Errorf("a node does not obey within %v", commandTimeout)
		}
	}
}

// goneOr returns err unless the process has ended, or is just about to.
func (p *process) goneOr(err error) error {
	select {
	case <-p.exited:
		return nil
	case <-time.After(time.Second):
		return err
	}
}

// kill ends the process and returns when it is gone.
func (p *process) kill() error {
	p.mu.Lock()
	p.killed = true
	p.mu.Unlock()
	err := p.Process.Kill()
	if err == nil {
		<-p.exited
		p.joined.Wait()
	}
	return err
}

func (p *process) wasKilled() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.killed
}
