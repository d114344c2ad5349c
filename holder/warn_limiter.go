package holder

import (
	"sync"
	"time"
)

// The minimum intervals between two warnings about rejected renewals, and about lost leases.
const (
	rejectionWarnInterval = time.Minute
	lossWarnInterval      = time.Second
)

// warnLimiter limits the rate of one kind of warning. It is safe for concurrent use.
type warnLimiter struct {
	mu   sync.Mutex
	next time.Time
}

// allow reports whether to warn now. If so, it allows no other warning for interval.
func (w *warnLimiter) allow(interval time.Duration) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	now := time.Now()
	if now.Before(w.next) {
		return false
	}
	w.next = now.Add(interval)
	return true
}

// warnings has a limiter for each warning that a holder can repeat.
type warnings struct {
	renewal  warnLimiter // a rejected renewal
	session  warnLimiter // a rejected attempt to open a session
	selfWait warnLimiter // a wait for a key of the same owner
}
