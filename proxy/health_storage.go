package proxy

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/leasenode/leasenode/proxy/internal/health"
)

// Only checks decide whether the store and the disk have a fault. A tenant's own work may fail or be slow for reasons
// that would follow the tenant to any replica.

const (
	// checkInterval is the time between the beginnings of two checks. They overlap, so a slow dependency still has a
	// success at every interval, and one check that hangs is no fault.
	checkInterval = time.Second
	// maxChecks limits the checks in progress, because a call to a file system cannot be canceled.
	maxChecks    = 30
	checkTimeout = (maxChecks - 1) * checkInterval
)

var errOverdue = errors.New("a check has had no response")

// dependency has the results of the checks of the store or the disk. It is safe for concurrent use.
type dependency struct {
	mu      sync.Mutex
	nextAt  time.Duration
	running int
	// began and newest number the latest check, and the latest that has ended. The results of older ones are ignored.
	began, newest int
	err           error         // of newest
	waitingSince  time.Duration // for a check after newest
	slowUntil     time.Duration // see isSlow
}

// fault returns nil unless the latest check has failed, or the next is overdue.
func (d *dependency) fault(now time.Duration) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.err == nil && d.waitedLocked(now) > health.Overdue {
		return errOverdue
	}
	return d.err
}

// isSlow reports whether the dependency may only be overloaded: a check has just taken most of [health.Patience], or
// is overdue, but none has failed or timed out.
func (d *dependency) isSlow(now time.Duration) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	waited := d.waitedLocked(now)
	slow := now < d.slowUntil || waited > health.Overdue
	return slow && d.err == nil && waited < checkTimeout
}

// waitedLocked returns how long checks have been in progress without a result.
func (d *dependency) waitedLocked(now time.Duration) time.Duration {
	if d.began == d.newest {
		return 0
	}
	return now - d.waitingSince
}

func (d *dependency) begin(now time.Duration) (number int, due bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if now < d.nextAt || d.running == maxChecks {
		return 0, false
	}
	if d.began == d.newest {
		d.waitingSince = now
	}
	d.nextAt = now + checkInterval - health.Interval/2 // ticks are not exact
	d.running++
	d.began++
	return d.began, true
}

func (d *dependency) end(number int, err error, began, now time.Duration) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.running--
	if number > d.newest {
		d.newest = number
		d.err = err
		d.waitingSince = now
		if now-began > health.Patience-2*health.Overdue {
			d.slowUntil = now + checkInterval
		}
	}
}

// checkStorage begins the checks that are due. Requests to the store cost money, so it is checked only while some
// replica has trouble with it. That shows whether the fault is shared.
func (p *proxy) checkStorage(ctx context.Context, checks *sync.WaitGroup, peers []health.Peer) {
	start := func(d *dependency, check func(context.Context) error) {
		began := p.now()
		number, due := d.begin(began)
		if !due {
			return
		}
		checks.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, checkTimeout)
			defer cancel()
			err := check(ctx)
			d.end(number, err, began, p.now())
		})
	}
	start(&p.health.disk, p.databases.CheckDisk)

	failsOnPeer := slices.ContainsFunc(peers, func(peer health.Peer) bool { return peer.Faults.Has(health.Store) })
	onProbation := p.health.current.Load().Report.Probation != 0 // it may have no tenant whose uploads would fail
	if failsOnPeer || onProbation || p.health.store.fault(p.now()) != nil || p.databases.DoubtsStore(health.Overdue) {
		start(&p.health.store, p.databases.CheckStore)
	}
}
