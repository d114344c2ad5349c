package storage

import (
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// The watchdog counts wake-ups instead of reading a clock, so that a stopped process or a suspended
// machine does not look like a hung disk.
const (
	wakeInterval = 100 * time.Millisecond
	hangTimeout  = time.Minute
)

// watchdog terminates the process when a single call has been in progress for hangTimeout (RW28). A disk that
// completes calls is not hung, however slow it is: a restart would not help, and all nodes may
// share the cause.
//
// Calls for the log and the vote are watched. Those for snapshots are not, because they take long on a healthy
// disk too. If the disk hangs, the next write to the log reveals it.
type watchdog struct {
	onHang  func(error)
	logger  hclog.Logger
	metrics *metrics

	mu    sync.Mutex
	calls map[*diskCall]struct{}
}

// diskCall is a call in progress.
type diskCall struct {
	op    string
	began time.Time
	// age is wakeInterval for each wake-up during the call.
	age time.Duration
}

// logTimeout limits the wait for logging the reason before the process exits.
const logTimeout = 200 * time.Millisecond

func newWatchdog(cfg Config, m *metrics) *watchdog {
	return &watchdog{onHang: cfg.OnHang, logger: cfg.Logger, metrics: m, calls: map[*diskCall]struct{}{}}
}

// begin is called at the start of an operation, and the returned function at its end.
func (w *watchdog) begin(op string) (end func()) {
	c := &diskCall{op: op, began: time.Now()}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.calls[c] = struct{}{}
	return func() {
		w.metrics.calls.WithLabelValues(op).Observe(time.Since(c.began).Seconds())
		w.mu.Lock()
		defer w.mu.Unlock()
		delete(w.calls, c)
	}
}

// watchLoop checks the calls at each wake-up until stop is closed or the disk hangs. If wake is
// nil, it uses a timer.
func (w *watchdog) watchLoop(wake <-chan time.Time, stop <-chan struct{}) {
	for {
		next := wake
		if next == nil {
			next = wakeup.Next(wakeInterval)
		}
		select {
		case <-stop:
			return
		case <-next:
		}
		if hang := w.check(); hang != nil {
			w.fire(hang)
			return
		}
	}
}

// check handles one wake-up, and returns an error if the disk is hung.
func (w *watchdog) check() *HangError {
	w.mu.Lock()
	defer w.mu.Unlock()
	for c := range w.calls {
		c.age += wakeInterval
		if c.age > hangTimeout {
			return &HangError{Op: c.op}
		}
	}
	return nil
}

// fire terminates the process. It logs the reason in a goroutine and waits only briefly for that: the
// log can be a file on the hanging disk, or another goroutine can hold the logger's lock while
// it waits for the disk.
func (w *watchdog) fire(hang *HangError) {
	w.metrics.hangs.Inc()
	logged := make(chan struct{})
	go func() {
		defer close(logged)
		w.logger.Error("stopping the node", "error", hang)
	}()
	timer := time.NewTimer(logTimeout)
	defer timer.Stop()
	select {
	case <-logged:
	case <-timer.C:
	}
	w.onHang(hang)
	<-logged // reached only if onHang does not exit, as in tests
}
