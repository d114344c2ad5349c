package retry

import (
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/internal/base/logqueue"
	"github.com/leasenode/leasenode/lease"
)

const (
	// firstOutageLog is how long an outage has lasted when it is first logged. It is logged
	// again each time its length has doubled, and at least every maxOutageLog.
	firstOutageLog = 5 * time.Second
	maxOutageLog   = 10 * time.Minute
	// outageMemory is the gap between failures after which a new outage begins.
	outageMemory = time.Minute
)

// Availability logs the start and end of store outages. It is driven by attempts and has no timer.
// It is safe for concurrent use.
type Availability struct {
	Log     logqueue.Logger // set before the first use
	failing atomic.Bool     // an attempt has failed since the last success

	mu        sync.Mutex
	began     time.Time     // the first such attempt
	latest    time.Time     // and the latest
	next      time.Duration // outage duration at which to log next
	endpoints []string      // tried since began
	// rejected has the time of the latest line about another cluster or a rollback.
	rejected map[lease.Code]time.Time
}

// Served records an attempt that a node served.
func (a *Availability) Served() {
	if !a.failing.Load() {
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.failing.Load() && a.next > firstOutageLog {
		a.Log.Info("the cluster is available again", "after", time.Since(a.began).Round(time.Second))
	}
	a.clearLocked()
}

func (a *Availability) clearLocked() {
	a.failing.Store(false)
	a.endpoints = nil
	a.next = firstOutageLog
}

// logRejectedLocked logs a wrong cluster or a rollback immediately, with a rate limit. Both need an
// operator, even if other endpoints work.
func (a *Availability) logRejectedLocked(now time.Time, addr string, err error) {
	code := lease.CodeOf(err)
	needsOperator := code == lease.CodeWrongCluster || code == lease.CodeRolledBack
	if !needsOperator || now.Sub(a.rejected[code]) < maxOutageLog {
		return
	}
	if a.rejected == nil {
		a.rejected = map[lease.Code]time.Time{}
	}
	a.rejected[code] = now
	a.Log.Warn("cannot use the cluster at this endpoint", "reason", code, "endpoint", addr, "error", err)
}

// Failed records an attempt that was not served. addr is empty if it is not known.
func (a *Availability) Failed(addr string, err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	now := time.Now()
	a.logRejectedLocked(now, addr, err)
	if !a.failing.Load() || now.Sub(a.latest) > outageMemory {
		a.clearLocked()
		a.began = now
		a.failing.Store(true)
	}

	a.latest = now
	if addr != "" && !slices.Contains(a.endpoints, addr) {
		a.endpoints = append(a.endpoints, addr)
	}
	lasted := now.Sub(a.began)
	if lasted < a.next {
		return
	}

	a.next = lasted + min(lasted, maxOutageLog)
	about := []any{"for", lasted.Round(time.Second), "error", err}
	if len(a.endpoints) > 0 {
		about = append(about, "endpoints", strings.Join(a.endpoints, ", "))
	}
	a.Log.Warn("the cluster is unavailable: no node responds, or there is no leader; retrying", about...)
}
