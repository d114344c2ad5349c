package peer

import (
	"sync"
	"time"
)

// activity tracks whether a peer still responds on one outgoing connection, or to one dial. silence.go uses it to find
// and replace connections that the network has dropped without a reset.
//
// A connection is "silent" when the peer owes a response, and has sent nothing for silenceTimeout (400 ms). A long
// request, such as a snapshot, gets more time: see [activity.allowanceLocked]. activity is safe for concurrent use.
type activity struct {
	peer  string // the peer's raft ID
	abort func() // ends the connection or the dial; must not block

	mu           sync.Mutex
	receivedAt   time.Time     // when the peer last sent something
	waitingSince time.Time     // since when the peer owes a response; zero if it owes none
	requestAge   time.Duration // how long the current raft request has run; 0 if there is none
}

// expectResponse notes that the peer owes a response. Its silence counts from the first such call.
func (a *activity) expectResponse() {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.waitingSince.IsZero() {
		a.waitingSince = time.Now()
	}
}

// noteResponse notes that the peer has sent something, which ends its silence.
func (a *activity) noteResponse() {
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

// allowanceLocked returns the extra time for which the peer may send nothing, which is half the age of the current
// request. A snapshot that has been in transfer for 10 s can thus pause for 5.4 s instead of 0.4 s. Otherwise, a
// snapshot on a lossy link would be aborted, and start over, at every TCP retransmission timeout.
func (a *activity) allowanceLocked() time.Duration { return a.requestAge / 2 }

// isTransferring reports whether a long request is in progress, and the peer has sent something recently.
func (a *activity) isTransferring() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	isLong := a.allowanceLocked() > silenceTimeout
	return isLong && time.Since(a.receivedAt) < transferPause
}

// silentSince reports whether the connection was already silent at t, and the peer has sent nothing since.
func (a *activity) silentSince(t time.Time) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return !a.waitingSince.IsZero() && t.Sub(a.waitingSince) >= silenceTimeout+a.allowanceLocked()
}

// receivedSince reports whether the peer has sent anything since t. During a long request, data from shortly before t
// counts too, by the same allowance.
func (a *activity) receivedSince(t time.Time) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return t.Sub(a.receivedAt) <= a.allowanceLocked()
}
