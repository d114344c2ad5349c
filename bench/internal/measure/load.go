package measure

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// Call sends one request for a client. Clients are numbered from 0, and a client's calls never
// overlap.
type Call func(ctx context.Context, client int) error

// End selects what happens to in-flight calls when the window closes.
type End uint8

const (
	// LetFinish waits for them. The window also stays open until a call has returned in it, so that
	// a stall is measured as a low rate.
	LetFinish End = iota
	// Cancel cancels their context. Use it for calls that wait for each other.
	Cancel
)

// failureBackoff prevents a busy loop when every call fails.
const failureBackoff = time.Millisecond

// Load is a closed loop: each client starts a call when its previous one returns.
//
// A run begins with a warm-up, which is not measured. The measured period that follows is the window.
type Load struct {
	Clients int
	// Warm is the warm-up time. Window is the measurement time.
	Warm, Window time.Duration
	// Units is how many operations one call performs, such as the size of a batch. 0 stands for 1.
	Units int
	End   End
	// Pause is the time between two calls of a client. It is not part of their latency.
	Pause time.Duration
	// AtEdge, if not nil, is called when the window opens and when it closes, for example to read CPU times.
	AtEdge func()
}

// Result is what happened while the window was open.
type Result struct {
	// Units is the work that was done, Window how long it took.
	Units  int
	Window time.Duration
	// P50 and P99 are latencies of successful calls, or 0 if there were none.
	P50, P99 time.Duration
	// Failures counts failed calls, also outside the window. FirstFailure is one client's first
	// error.
	Failures     int
	FirstFailure error
}

// Rate returns units per second, or 0 for an empty window.
func (r Result) Rate() float64 {
	if r.Window <= 0 {
		return 0
	}
	return float64(r.Units) / r.Window.Seconds()
}

// Run generates the load and waits for all calls. It counts those that return within the window. It
// fails only if ctx is done.
func (l Load) Run(ctx context.Context, call Call) (Result, error) {
	callCtx, cancelCalls := context.WithCancel(ctx)
	defer cancelCalls()
	r := running{call: call, pause: l.Pause, returned: make(chan struct{})}
	byClient := make([]*work, l.Clients)
	var window interval
	if l.Warm <= 0 { // open the window before the clients start, so that their first calls count
		window.from = l.edge()
	}

	var clients sync.WaitGroup
	for i := range byClient {
		byClient[i] = &work{}
		clients.Go(func() { r.clientLoop(callCtx, i, byClient[i]) })
	}
	if l.Warm > 0 {
		wakeup.Sleep(ctx, l.Warm)
		window.from = l.edge()
	}

	r.windowOpened.Store(true)
	wakeup.Sleep(ctx, l.Window)
	if l.End == LetFinish {
		select {
		case <-r.returned:
		case <-ctx.Done():
		}
	}

	window.to = l.edge()
	r.windowClosed.Store(true)
	if l.End == Cancel {
		cancelCalls()
	}
	clients.Wait()
	return l.result(window, byClient), context.Cause(ctx)
}

// edge calls AtEdge, and returns the time at which the window opens or closes.
func (l Load) edge() time.Time {
	if l.AtEdge != nil {
		l.AtEdge()
	}
	return time.Now()
}

type interval struct{ from, to time.Time }

func (i interval) contains(t time.Time) bool { return !t.Before(i.from) && t.Before(i.to) }

func (l Load) result(window interval, byClient []*work) Result {
	result := Result{Window: window.to.Sub(window.from)}
	var took []time.Duration
	for _, w := range byClient {
		result.Failures += w.failures
		if result.FirstFailure == nil {
			result.FirstFailure = w.firstFailure
		}
		for _, s := range w.successes {
			if window.contains(s.at) {
				took = append(took, s.took)
			}
		}
	}
	result.Units = len(took) * max(l.Units, 1)
	result.P50 = Quantile(took, 0.50)
	result.P99 = Quantile(took, 0.99)
	return result
}

// work is what one client has done.
type work struct {
	successes    []success
	failures     int
	firstFailure error
}

type success struct {
	at   time.Time
	took time.Duration
}

// running is a load in progress.
type running struct {
	call  Call
	pause time.Duration

	windowOpened atomic.Bool
	windowClosed atomic.Bool // tells the clients to stop

	returns  sync.Once     // closes returned
	returned chan struct{} // closed when the first call returns in the window
}

// clientLoop makes one client's calls until the window closes, and records their outcomes in w.
func (r *running) clientLoop(ctx context.Context, client int, w *work) {
	for !r.windowClosed.Load() && ctx.Err() == nil {
		sent := time.Now()
		err := r.call(ctx, client)
		open := r.windowOpened.Load()
		now := time.Now()
		if open {
			r.returns.Do(func() { close(r.returned) })
		}
		switch {
		case err == nil:
			w.successes = append(w.successes, success{at: now, took: now.Sub(sent)})
			time.Sleep(r.pause)
		case ctx.Err() != nil: // cancellation is not a failure
			return
		default:
			w.failures++
			if w.firstFailure == nil {
				w.firstFailure = err
			}
			time.Sleep(failureBackoff)
		}
	}
}
