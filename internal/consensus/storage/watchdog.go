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
	// A call that takes stallThreshold is logged, as in etcd. It can fence an owner whose TTL is a few seconds.
	stallThreshold   = time.Second
	stallLogInterval = time.Minute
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
	stalls  chan stall // for logStalls, because a write must not wait for the logger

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

// stall is a finished call that has taken at least stallThreshold.
type stall struct {
	op       string
	duration time.Duration
}

// logTimeout limits the wait for logging the reason before the process exits.
const logTimeout = 200 * time.Millisecond

func newWatchdog(cfg Config, m *metrics) *watchdog {
	return &watchdog{
		onHang: cfg.OnHang, logger: cfg.Logger, metrics: m,
		stalls: make(chan stall, 1), calls: map[*diskCall]struct{}{},
	}
}

// begin is called at the start of an operation, and the returned function at its end.
func (w *watchdog) begin(op string) (end func()) {
	c := &diskCall{op: op, began: time.Now()}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.calls[c] = struct{}{}
	return func() {
		took := time.Since(c.began)
		w.metrics.calls.WithLabelValues(op).Observe(took.Seconds())
		w.mu.Lock()
		defer w.mu.Unlock()
		delete(w.calls, c)
		if c.age >= stallThreshold && op != opMove { // a write that has waited for a move reports that itself
			select {
			case w.stalls <- stall{op, took}:
			default: // the logger is blocked
			}
		}
	}
}

// logStalls runs until stop is closed. Within stallLogInterval of a warning, it logs only a clearly longer stall, so
// that a harmless one does not hide one that has fenced owners.
func (w *watchdog) logStalls(stop <-chan struct{}) {
	var logged stall
	var loggedAt time.Time
	for {
		select {
		case <-stop:
			return
		case s := <-w.stalls:
			if time.Since(loggedAt) >= stallLogInterval || s.duration >= logged.duration+stallThreshold {
				logged, loggedAt = s, time.Now()
				w.logger.Warn("the disk has stalled; owners with a short TTL may have been fenced",
					"op", s.op, "duration", s.duration.Round(time.Millisecond))
			}
		}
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
