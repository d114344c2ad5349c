package client

import (
	"errors"
	"slices"
	"time"
)

// route records the attempts of one call, and chooses the address for its next attempt. That attempt is either a
// retry, which replaces a failed one, or a hedge, which duplicates a slow one.
type route struct {
	targets      func() []string // the addresses to try, or nil for a call to the leader
	policy       *hedgePolicy
	openAttempts []*attempt // the attempts in flight
	triedAddrs   []string   // the most recent last
}

func (r *route) toLeader() bool { return r.targets == nil }

// errNoAttemptNow means that a call has to wait for its open attempts.
var errNoAttemptNow = errors.New("every address has an open attempt")

// beginAttempt adds an attempt to r, at the best address where it has none in flight, or returns [errNoAttemptNow].
// Pass the attempt's use to [conns.release] afterward.
func (c *conns) beginAttempt(r *route, p payment) (*attempt, error) {
	targets := r.explicitTargets()
	c.mu.Lock()
	defer c.mu.Unlock()
	addrs := c.candidatesLocked(r, targets)
	if len(addrs) == 0 {
		return nil, errNoAttemptNow
	}
	u, err := c.useLocked(addrs[0], 0, p)
	if err != nil {
		return nil, err
	}

	u.attempts++
	a := &attempt{use: u, began: time.Now()}
	r.openAttempts = append(r.openAttempts, a)
	r.triedAddrs = slices.DeleteFunc(r.triedAddrs, func(addr string) bool { return addr == u.addr })
	r.triedAddrs = append(r.triedAddrs, u.addr)
	return a, nil
}

// hasFreeAddress reports whether r, which has made an attempt, can make another.
func (c *conns) hasFreeAddress(r *route) bool {
	targets := r.explicitTargets()
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.candidatesLocked(r, targets)) > 0
}

// explicitTargets returns a copy of the targets, or nil for a call to the leader.
func (r *route) explicitTargets() []string {
	if r.toLeader() {
		return nil
	}
	return slices.Clone(r.targets())
}

// candidatesLocked returns the addresses for the next attempt of r, the best first.
func (c *conns) candidatesLocked(r *route, targets []string) []string {
	var addrs []string
	switch {
	case !r.toLeader():
		addrs = r.leastRecentlyTried(c.workingFirstLocked(targets))
	case len(r.triedAddrs) == 0:
		return []string{c.pickLocked()}
	default:
		addrs = c.workingFirstLocked(r.leastRecentlyTried(c.reachableLocked()))
		if c.knowsLeaderLocked() {
			addrs = slices.Insert(addrs, 0, c.leader.addr)
		}
	}
	return slices.DeleteFunc(addrs, r.awaitsResponseFrom)
}

func (r *route) removeAttempt(ended *attempt) {
	r.openAttempts = slices.DeleteFunc(r.openAttempts, func(a *attempt) bool { return a == ended })
}

// awaitsResponseFrom reports whether r has an attempt on the link that a new one to addr would use. The caller holds
// the mutex of conns.
func (r *route) awaitsResponseFrom(addr string) bool {
	return slices.ContainsFunc(r.openAttempts, func(a *attempt) bool {
		return a.addr == addr && a.state() != linkBroken
	})
}

// leastRecentlyTried sorts addrs. An address that was never tried has index -1, and so comes first.
func (r *route) leastRecentlyTried(addrs []string) []string {
	slices.SortStableFunc(addrs, func(a, b string) int {
		return slices.Index(r.triedAddrs, a) - slices.Index(r.triedAddrs, b)
	})
	return addrs
}
