package app

import (
	"context"
	"sync/atomic"

	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// vitals collects the application's signs of life. It is safe for concurrent use.
type vitals struct {
	responded      atomic.Bool                   // the application has sent something since takeResponded
	answeredSentAt atomic.Int64                  // when the request was sent that it has answered last
	checkWanted    chan struct{}                 // requests a health check ahead of its time
	nextPass       atomic.Pointer[chan struct{}] // is closed and replaced whenever a health check passes
}

func newVitals() *vitals {
	v := &vitals{checkWanted: make(chan struct{}, 1)}
	firstPass := make(chan struct{})
	v.nextPass.Store(&firstPass)
	return v
}

// noteResponse records that the application has sent something, and so has not hung.
func (v *vitals) noteResponse() {
	if !v.responded.Load() { // writing the flag each time would make all requests contend for it
		v.responded.Store(true)
	}
}

// takeResponded reports whether the application has sent something since the previous call.
func (v *vitals) takeResponded() bool { return v.responded.Swap(false) }

// notePassedCheck wakes the callers of [Run.AwaitHealthy].
func (v *vitals) notePassedCheck() {
	next := make(chan struct{})
	current := v.nextPass.Swap(&next)
	close(*current)
}

// AwaitHealthy asks for a health check. It returns true when one passes, or false when ctx ends.
func (a *Run) AwaitHealthy(ctx context.Context) bool {
	passed := *a.vitals.nextPass.Load()
	wakeup.Signal(a.vitals.checkWanted)
	return wakeup.Await(ctx, passed)
}
