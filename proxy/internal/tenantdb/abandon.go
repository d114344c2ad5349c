package tenantdb

import (
	"context"
	"errors"
	"time"
)

// abandonedCallTime is how long Open and Close wait for work that was abandoned. It ends at once unless a mount hangs.
const abandonedCallTime = time.Second

var errAbandoned = errors.New("the replica cannot use its disk or the store, and leaves its databases to the others")

// Abandon fails the databases that are opening, open or closing, so that their keys can move without the store. As in
// a crash, that may discard commits for which no [Barrier] has passed. It does not block, and the manager stays usable.
func (m *Manager) Abandon() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.abandon(errAbandoned)
	m.untilAbandon, m.abandon = context.WithCancelCause(m.running)
}

func (m *Manager) untilNextAbandon() context.Context {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.untilAbandon
}

// awaitWork returns the result of work, or leaves it running once wanted has ended and grace has passed: a call to a file
// system cannot be canceled.
func (m *Manager) awaitWork(wanted context.Context, grace time.Duration, work func() error) error {
	result := make(chan error, 1)
	if !m.goUnlessClosed(func() { result <- work() }) {
		return work()
	}

	select {
	case err := <-result:
		return err
	case <-wanted.Done():
	}
	select {
	case err := <-result:
		return err
	case <-time.After(grace):
		return context.Cause(wanted)
	}
}

// goUnlessClosed starts a task, unless [Manager.Close] may already be waiting for the tasks.
func (m *Manager) goUnlessClosed(task func()) (started bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.running.Err() != nil {
		return false
	}
	m.tasks.Go(task)
	return true
}
