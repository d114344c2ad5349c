package peer

import (
	"sync"
	"time"
)

// activity tracks the silence of an outgoing connection or a dial. It is safe for concurrent use.
type activity struct {
	peer  string // the raft ID
	abort func() // must not block

	mu           sync.Mutex
	receivedAt   time.Time
	waitingSince time.Time // zero if nothing is expected
	requestAge   time.Duration
}

// expect notes that the peer owes a response. Its silence counts from the first such call.
func (a *activity) expect() {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.waitingSince.IsZero() {
		a.waitingSince = time.Now()
	}
}

// received notes that the peer has sent something, which ends its silence.
func (a *activity) received() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.receivedAt = time.Now()
	a.waitingSince = time.Time{}
}

// setRequestAge notes for how long the current raft request has run, or 0 when it has ended.
func (a *activity) setRequestAge(age time.Duration) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.requestAge = age
}

// allowanceLocked returns the silence that does not count. It grows with the age of the request. Otherwise, a
// snapshot on a lossy link would start over at every TCP retransmission timeout.
func (a *activity) allowanceLocked() time.Duration { return a.requestAge / 2 }

// isTransferring reports whether a long request is making progress.
func (a *activity) isTransferring() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	isLong := a.requestAge/2 > silenceTimeout
	return isLong && time.Since(a.receivedAt) < transferPause
}

// silentSince reports whether a was silent at t, and has received nothing since.
func (a *activity) silentSince(t time.Time) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return !a.waitingSince.IsZero() && t.Sub(a.waitingSince) >= silenceTimeout+a.allowanceLocked()
}

// receivedSince reports whether a has received anything since t, or within its allowance before t.
func (a *activity) receivedSince(t time.Time) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return t.Sub(a.receivedAt) <= a.allowanceLocked()
}
