package core

import (
	"math/rand/v2"
	"time"

	"github.com/leasenode/leasenode/internal/base/timerheap"
	"github.com/leasenode/leasenode/lease"
)

// Config configures a [Core].
type Config struct {
	Owner string
	Timing
	// Manual leaves renewals to the user, and opens no session.
	Manual bool
	// Seed determines the jitter of renewals.
	Seed uint64
	// Emit receives each update as it occurs, so that the first of a million fenced leases does not wait
	// for the last. It must not change the core.
	Emit func(Update)
}

// Core is the state of a holder. Neither it nor its leases are safe for concurrent use. All times
// are readings of the holder's monotonic clock.
type Core struct {
	config   Config
	random   *rand.Rand
	now      time.Duration // as of the latest Advance
	draining bool          // the holder is shutting down, and accepts no more grants

	// leases has the active leases, which are held or can resume, and the inactive ones that may need a release.
	leases leaseSet
	active int // the number of active leases
	// checks has the timers of the leases; see [Core.timerFired]. Invariant: each held lease is checked by its
	// deadline, either by a timer here or, if it shares the session's deadline, by [Core.checkSession].
	checks   timerheap.Heap[time.Duration, *Lease]
	session  *session // nil if there is none
	schedule schedule // when to send which request
}

// New returns a core without leases.
func New(config Config) *Core {
	return &Core{config: config, random: rand.New(rand.NewPCG(config.Seed, 0)), leases: leaseSet{}}
}

// Update says that the [View] or [Lease.Rejection] of a lease may have changed.
type Update struct {
	Lease *Lease
	From  Phase // before the update
	View  View
}

// publish emits an [Update] for a change of l that leaves its phase as it is, such as a new deadline.
func (c *Core) publish(l *Lease) { c.enter(l, l.phase) }

// Advance sets the time of the inputs that follow, and fences the leases whose deadline has passed.
func (c *Core) Advance(now time.Duration) {
	c.now = now
	c.checkSession()
	for {
		l, at, ok := c.checks.First()
		if !ok || at > now {
			return
		}
		c.timerFired(l)
	}
}

// timerFired handles the timer of l. An active lease has reached its deadline, unless it was extended meanwhile. An
// inactive lease has been kept long enough; see [Core.retainForRelease].
func (c *Core) timerFired(l *Lease) {
	if l.phase.Active() {
		c.fenceOrResume(l)
	} else {
		c.remove(l)
	}
}

// retainForRelease keeps l, which is no longer active, in [Core.Leases] for one more TTL, because it may still need a
// release. After that, the core forgets l, and any further retries of the release are up to package holder.
func (c *Core) retainForRelease(l *Lease) { c.checks.Set(&l.checkTimer, l, c.now+c.config.TTL) }

// Active returns the number of leases that are held or fenced.
func (c *Core) Active() int { return c.active }

// Leases returns, in no particular order, the active leases and those that may need a release.
func (c *Core) Leases() []*Lease { return c.leases.all() }

// Drain rejects all further grants.
func (c *Core) Drain() { c.draining = true }

// Draining reports whether [Core.Drain] or [Core.Close] was called.
func (c *Core) Draining() bool { return c.draining }

// Close ends all leases and leaves them to expire, since their work may still be running.
func (c *Core) Close() {
	c.Drain()
	for _, l := range c.Leases() {
		c.deactivate(l, Closed, lease.CauseClosed)
		c.remove(l)
	}
}

// RolledBack ends all leases and the session, because the cluster has lost state. No lease is released: the
// cluster may have granted the same epoch again, and a release could end that new lease.
func (c *Core) RolledBack() {
	for _, l := range c.Leases() {
		switch l.phase {
		case Held, Fenced:
			c.deactivate(l, Lost, lease.CauseRolledBack)
		case Evicted:
			c.enter(l, Lost)
		}
		c.remove(l)
	}
	c.session = nil
}

// remove stops tracking l, which is not active. It is idempotent.
func (c *Core) remove(l *Lease) {
	c.leases.remove(l)
	c.checks.Remove(&l.checkTimer)
}
