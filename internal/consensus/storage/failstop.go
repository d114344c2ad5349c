package storage

import "sync"

// failStop holds the first failure of any store. It is safe for concurrent use.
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

// failure returns the first failure, or nil if there was none.
func (l *failStop) failure() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.err == nil {
		return nil
	}
	return l.err
}

// trip records and reports cause if it is the first failure, and returns the first failure. All
// callers block until onFailure has returned.
func (l *failStop) trip(op string, cause error) error {
	l.mu.Lock()
	first := l.err == nil
	if first {
		l.err = &Error{Op: op, Dir: l.dir, Err: cause}
	}
	err := l.err
	l.mu.Unlock()
	if first {
		l.metrics.failures.Inc()
		l.onFailure(err)
		close(l.reported)
	}
	<-l.reported
	return err
}
