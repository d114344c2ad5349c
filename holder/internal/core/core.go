// Package core decides everything that a holder's safety depends on: the deadline of each lease,
// whether the session extends it, when it is fenced, and what to send next. It has no locks,
// goroutines or I/O, and reads no clock. Package holder is the "shell" that runs it. The "store" is the
// cluster that grants the leases, and the "user" is the application that calls package holder.
//
// For each event, the shell:
//
//  1. passes a reading of its clock to [Core.Advance], which fences the leases that are past their
//     deadline. A lease whose renewal arrives late is thus always fenced before it resumes;
//  2. reports the event: a grant, a response, or a call by the user;
//  3. publishes [Core.SessionDeadline] to the user's goroutines. This comes after the [Update] of each
//     lease, so that a lease that has just left the session never gets the session's new deadline.
//
// [Core.Next] says when to wake the core. The shell then also sends the requests from [Core.TakeRequests].
// Responses may arrive in any order, but each request must get exactly one, if only an error.
//
// A request is a value that one method returns and another takes back with the outcome:
//
//	request            started by     finished by
//	Opening            TakeRequests   Opened
//	SessionRenewal     TakeRequests   SessionRenewed
//	[]Renewal          TakeRequests   BatchRenewed
//	Renewal            Renew          Renewed
//
// lease_calls.go describes the calls that the user makes on a lease, such as a release.
//
// The end of a lease is the earliest time at which the store can let it expire. Its deadline is a margin
// before that. A lease is either standalone, with renewals of its own, or attached to the holder's
// session, whose renewals extend all attached leases together.
//
// lease*.go correspond to docs/spec/holder.pml, and session*.go to the holder in session.pml. Comments
// name the rules of those models in parentheses. schedule.go affects only availability. The design
// follows etcd-io/raft.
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

	// A lease is "active" while it is held, or is fenced but can still resume. c.leases has the active ones. It
	// also retains a lease for one TTL after it stops being active, if it may still need a release.
	leases leaseSet
	active int // the number of active leases
	// c.checks is a heap of the times at which [Core.Advance] must look at each lease again: to fence it if it is
	// active, and otherwise to remove it. Invariant: each held lease has an entry at or before its deadline, unless it
	// shares the session's deadline, which checkSession watches.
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

// touch emits an [Update] for a change of l that leaves its phase as it is, such as a new deadline.
func (c *Core) touch(l *Lease) { c.enter(l, l.phase) }

// Advance sets the time of the inputs that follow, and fences the leases whose deadline has passed.
func (c *Core) Advance(now time.Duration) {
	c.now = now
	c.checkSession()
	for {
		l, at, ok := c.checks.First()
		if !ok || at > now {
			return
		}
		if l.phase.Active() {
			c.check(l)
		} else {
			// l has been inactive for a TTL. If its release has failed, the shell retries that on its own.
			c.remove(l)
		}
	}
}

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
		c.finish(l, Closed, lease.CauseClosed)
		c.remove(l)
	}
}

// RolledBack ends all leases and the session, because the cluster has lost state. No lease is released: the
// cluster may have granted the same epoch again, and a release could end that new lease.
func (c *Core) RolledBack() {
	for _, l := range c.Leases() {
		c.finish(l, Lost, lease.CauseRolledBack)
		// finish() skips an evicted lease, which is no longer active. Mark it as lost too, or it would be released.
		if l.phase == Evicted {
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
