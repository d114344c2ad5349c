package retry

import (
	"fmt"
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

// Availability logs when the cluster becomes unavailable, and when it recovers. Its user reports every attempt
// of a request, with Served or Failed. An outage is a series of failed attempts without a success. There is no
// timer, so nothing is logged while no attempts are made. It is safe for concurrent use.
type Availability struct {
	Log     logqueue.Logger // set before the first use
	failing atomic.Bool     // an attempt has failed since the last success

	mu           sync.Mutex
	began        time.Time     // when the first attempt of this outage failed
	lastFailure  time.Time     // when the latest attempt failed
	nextLogAfter time.Duration // outage duration at which to log next
	endpoints    []string      // tried since began
	latest       AttemptError  // of the latest attempt of this outage
	// rejectionLoggedAt is when logRejectedLocked last logged each error code.
	rejectionLoggedAt map[lease.Code]time.Time
}

// Served records an attempt that a node served.
func (a *Availability) Served() {
	if !a.failing.Load() {
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	outageWasLogged := a.nextLogAfter > firstOutageLog
	if a.failing.Load() && outageWasLogged {
		a.Log.Info("the cluster is available again", "after", time.Since(a.began).Round(time.Second))
	}
	a.clearLocked()
}

// Latest returns the error of the latest attempt, or nil if that was served.
func (a *Availability) Latest() error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.latest.Err == nil {
		return nil
	}
	return fmt.Errorf("at %s: %w", a.latest.Addr, a.latest.Err)
}

func (a *Availability) clearLocked() {
	a.failing.Store(false)
	a.endpoints = nil
	a.latest = AttemptError{}
	a.nextLogAfter = firstOutageLog
}

// logRejectedLocked warns if err says that addr belongs to another cluster, or that the cluster has lost state
// (a rollback). Both need an operator even if other endpoints work, so the warning does not wait for an outage.
func (a *Availability) logRejectedLocked(now time.Time, addr string, err error) {
	code := lease.CodeOf(err)
	needsOperator := code == lease.CodeWrongCluster || code == lease.CodeRolledBack
	if !needsOperator || now.Sub(a.rejectionLoggedAt[code]) < maxOutageLog {
		return
	}
	if a.rejectionLoggedAt == nil {
		a.rejectionLoggedAt = map[lease.Code]time.Time{}
	}
	a.rejectionLoggedAt[code] = now
	a.Log.Warn("cannot use the cluster at this endpoint", "reason", code, "endpoint", addr, "error", err)
}

// Failed records an attempt that was not served. addr is empty if it is not known.
func (a *Availability) Failed(addr string, err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	now := time.Now()
	a.logRejectedLocked(now, addr, err)
	if !a.failing.Load() || now.Sub(a.lastFailure) > outageMemory {
		a.clearLocked()
		a.began = now
		a.failing.Store(true)
	}

	a.lastFailure = now
	a.latest = AttemptError{Addr: addr, Err: err}
	if addr != "" && !slices.Contains(a.endpoints, addr) {
		a.endpoints = append(a.endpoints, addr)
	}
	lasted := now.Sub(a.began)
	if lasted < a.nextLogAfter {
		return
	}

	a.nextLogAfter = lasted + min(lasted, maxOutageLog)
	about := []any{"for", lasted.Round(time.Second), "error", err}
	if len(a.endpoints) > 0 {
		about = append(about, "endpoints", strings.Join(a.endpoints, ", "))
	}
	a.Log.Warn("the cluster seems unavailable; check its nodes, the network, and whether this process is short of CPU",
		about...)
}
