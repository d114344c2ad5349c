package connlimit

import (
	"sync/atomic"
	"time"
)

// handshakeTimer measures the CPU time of one connection's TLS handshake, and charges it to the connection's meter.
// It is safe for concurrent use.
//
// Between begin and end, the timer runs while the handshake computes, and is paused while it waits. A running timer
// holds one of the budget's few slots. So pause it before any wait, or a silent client could block all handshakes.
type handshakeTimer struct {
	meter        *meter
	inProgress   atomic.Bool
	runningSince atomic.Pointer[measurementStart] // nil while it is paused
}

// measurementStart has the two clocks at the moment when a slot was taken.
type measurementStart struct {
	at  time.Time
	cpu time.Duration // of the process
}

// begin marks the start of the handshake. The timer is still paused.
func (h *handshakeTimer) begin() { h.inProgress.Store(true) }

func (h *handshakeTimer) end() {
	h.inProgress.Store(false)
	h.pause()
}

func (h *handshakeTimer) isInProgress() bool { return h.inProgress.Load() }
func (h *handshakeTimer) isRunning() bool    { return h.runningSince.Load() != nil }

// resume runs the timer in a slot that the budget has just granted.
func (h *handshakeTimer) resume() {
	now := &measurementStart{at: time.Now(), cpu: h.meter.budget.cpuTime()}
	wasPaused := h.runningSince.CompareAndSwap(nil, now)
	if !wasPaused { // a concurrent call has resumed it, so this slot is not needed
		h.meter.payForSlot(0)
	}
	if !h.isInProgress() { // end was called during the wait for the slot
		h.pause()
	}
}

// resumeWithoutWaiting takes a slot even if none is free, and runs the timer.
func (h *handshakeTimer) resumeWithoutWaiting() {
	h.meter.budget.retakeSlot()
	h.resume()
}

// pause charges the time since resume, and returns the slot. It does nothing if the timer is paused.
func (h *handshakeTimer) pause() {
	since := h.runningSince.Swap(nil)
	if since == nil {
		return
	}
	// Go cannot measure the CPU time of one goroutine. But that is at most the elapsed time, and at most the
	// CPU time of the whole process, so take the lower. The elapsed time alone would not do: if a container's
	// CPU limit pauses the node for 100 ms, a handshake of 1 ms would be charged 101.
	cost := min(time.Since(since.at), h.meter.budget.cpuTime()-since.cpu, maxMeasuredCost)
	h.meter.payForSlot(cost)
}
