package connlimit

import (
	"sync/atomic"
	"time"
)

// handshakeTimer measures the CPU time of one connection's TLS handshake, and charges it to the connection's [meter].
// It is safe for concurrent use.
//
// The client chooses the algorithms and certificates, so the cost is known only afterward. To limit the unpaid work,
// only a few handshakes may compute at once, each in one of the [budget]'s "slots". The timer holds a slot while it
// runs:
//
//	begin    The handshake starts. The timer is paused.
//	resume   The handshake has data to process, and has got a slot.
//	pause    The handshake is about to wait. The timer charges the time since resume, and frees the slot.
//	end      The handshake is over, after any number of resumes and pauses.
//
// Always pause before a wait, or a silent client would keep its slot, and could block all handshakes.
type handshakeTimer struct {
	meter        *meter
	inProgress   atomic.Bool
	runningSince atomic.Pointer[measurementStart] // nil while it is paused
}

// measurementStart has the time, and the CPU time of the process so far, at the moment when the timer was resumed.
type measurementStart struct {
	at  time.Time
	cpu time.Duration
}

// begin marks the start of the handshake. The timer is still paused.
func (h *handshakeTimer) begin() { h.inProgress.Store(true) }

// end marks the end of the handshake, and charges any time that is still unpaid.
func (h *handshakeTimer) end() {
	h.inProgress.Store(false)
	h.pause()
}

func (h *handshakeTimer) isInProgress() bool { return h.inProgress.Load() }
func (h *handshakeTimer) isRunning() bool    { return h.runningSince.Load() != nil }

// resume starts the timer. The caller must have taken a slot, which the timer then owns.
func (h *handshakeTimer) resume() {
	now := &measurementStart{at: time.Now(), cpu: h.meter.budget.cpuTime()}
	wasPaused := h.runningSince.CompareAndSwap(nil, now)
	if !wasPaused { // a concurrent call has resumed it, so free this second slot without a charge
		h.meter.payForSlot(0)
	}
	if !h.isInProgress() { // end was called during the wait for the slot
		h.pause()
	}
}

// resumeWithoutWaiting is for a handshake that has paused for a write. It takes a slot even if none is free, and starts
// the timer.
func (h *handshakeTimer) resumeWithoutWaiting() {
	h.meter.budget.retakeSlot()
	h.resume()
}

// pause charges the time since resume, and frees the slot. It does nothing if the timer is paused.
func (h *handshakeTimer) pause() {
	since := h.runningSince.Swap(nil)
	if since == nil {
		return
	}
	// Go cannot measure the CPU time of one goroutine. But that is at most the elapsed time, and at most the
	// CPU time of the whole process, so take the lower. The elapsed time alone would not do: if a container's
	// CPU limit pauses the node for 100 ms, a handshake of 1 ms would be charged 101.
	elapsed := time.Since(since.at)
	processCPU := h.meter.budget.cpuTime() - since.cpu
	h.meter.payForSlot(min(elapsed, processCPU, maxMeasuredCost))
}
