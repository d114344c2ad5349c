package raftnet

import (
	"errors"
	"sync"
)

// errCallsClosed means that a call was not started, because the node was closed first.
var errCallsClosed = errors.New("this node is stopping")

// backgroundCalls runs calls into raft that cannot be canceled, so that their callers need not wait for them.
//
// Methods such as [Node.ChangeMember] run on their caller's goroutine, for which [Node.Close] does not wait.
// They can therefore try to start a call during Close, which a plain WaitGroup does not allow.
type backgroundCalls struct {
	mu      sync.Mutex
	closed  bool
	running sync.WaitGroup
}

// start runs call in the background. It fails if close was called.
func (c *backgroundCalls) start(call func()) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return errCallsClosed
	}
	c.running.Go(call)
	return nil
}

// close rejects further calls, and waits for those in progress.
func (c *backgroundCalls) close() {
	c.mu.Lock()
	c.closed = true
	c.mu.Unlock()
	c.running.Wait()
}
