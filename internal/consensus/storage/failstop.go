package storage

import "sync"

// failStop stops all writes after the first failure of any store, because the contents of the disk are then
// unknown. A store trips it when an operation fails, and checks it before each write. It is safe for
// concurrent use.
type failStop struct {
	dir       string
	onFailure func(error)
	metrics   *metrics

	mu  sync.Mutex
	err *Error
	// reported is closed when onFailure has returned.
	reported chan struct{}
}

func newFailStop(cfg Config, m *metrics) *failStop {
	return &failStop{dir: cfg.Dir, onFailure: cfg.OnFailure, metrics: m, reported: make(chan struct{})}
}

// failure returns the first failure once onFailure has returned, or nil if there was none.
func (f *failStop) failure() error {
	err := f.peek()
	if err != nil {
		<-f.reported
	}
	return err
}

// peek is failure without the wait, for callers that only report the state.
func (f *failStop) peek() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.err == nil {
		return nil
	}
	return f.err
}

// trip records and reports cause if it is the first failure, and returns the first failure. All
// callers block until onFailure has returned.
func (f *failStop) trip(op string, cause error) error {
	f.mu.Lock()
	first := f.err == nil
	if first {
		f.err = &Error{Op: op, Dir: f.dir, Err: cause}
	}
	err := f.err
	f.mu.Unlock()
	if first {
		f.metrics.failures.Inc()
		f.onFailure(err)
		close(f.reported)
	}
	return f.failure()
}
