package client

import (
	"errors"
	"slices"
	"time"

	"github.com/leasenode/leasenode/internal/rpc/wire"
)

// route records the attempts of one call, and chooses the address and the connection ([link]) for its next attempt.
// That attempt is either a retry, which replaces a failed one, or a hedge, which duplicates a slow one. For example:
//
//  1. The first attempt goes to node A, which hangs. The link to A becomes "suspected": either A or the whole cluster
//     has a problem.
//  2. A hedge goes to node B, which responds. So the cluster works, and the link to A is marked "silent".
//  3. For a while, new calls avoid A: they try other addresses first.
type route struct {
	targets      func() []string // the addresses to try, or nil for a call to the leader
	began        time.Time
	openAttempts []*attempt     // the attempts in flight
	triedAddrs   []string       // the most recent last
	trigger      attemptTrigger // why the next attempt is made

	delay     time.Duration // how long an attempt may take before it is hedged
	policy    *hedgePolicy  // limits hedges with a budget of tokens
	hedgeCost float64       // the tokens that one hedge takes from that budget
}

// attemptTrigger is why a call makes a further attempt.
type attemptTrigger uint8

const (
	afterDelay   attemptTrigger = iota // the open attempts are slow
	afterFailure                       // an attempt has failed
)

func (r *route) toLeader() bool { return r.targets == nil }

// errNoAttemptNow means that a call has to wait for its open attempts.
var errNoAttemptNow = errors.New("every address has an open attempt, or the hedge budget is used up")

// beginAttempt adds an attempt to r, at the best address where it has none in flight, or returns [errNoAttemptNow].
// Pass the attempt's link to [conns.release] afterward.
func (c *conns) beginAttempt(r *route) (*attempt, error) {
	addrs := c.candidates(r)
	c.mu.Lock()
	defer c.mu.Unlock()
	l, needsRedial, err := c.chooseLinkLocked(r, addrs)
	if err != nil {
		return nil, err
	}
	if r.nextIsHedge() {
		paid := r.policy.spend(r.hedgeCost)
		if !paid {
			return nil, errNoAttemptNow
		}
	}
	if needsRedial {
		l, err = c.redialLocked(l)
		if err != nil {
			return nil, err
		}
	}
	return r.addAttempt(l), nil
}

// chooseLinkLocked returns the link to the first of addrs at which r has no open attempt. It also accepts a link that
// has one, if the caller is to "redial" it, which means to open a new connection to the same address.
func (c *conns) chooseLinkLocked(r *route, addrs []string) (l *link, needsRedial bool, err error) {
	for _, addr := range addrs {
		l, err = c.linkLocked(addr)
		if err != nil {
			return nil, false, err
		}
		needsRedial = c.needsRedialLocked(r, l)
		if needsRedial || !r.hasOpenAttempt(l) {
			return l, needsRedial, nil
		}
	}
	return nil, false, errNoAttemptNow
}

// needsRedialLocked reports whether r should open a new connection instead of using l. Behind a load balancer, a new
// connection to the same address may reach a node that works. A redial is due if r has already tried the address, and
// l has been suspected for long enough.
func (c *conns) needsRedialLocked(r *route, l *link) bool {
	if !slices.Contains(r.triedAddrs, l.addr) || !l.suspected {
		return false
	}
	return time.Since(l.redialWaitBegan) >= max(c.redialAfterLocked(), r.delay)
}

func (r *route) hasOpenAttempt(l *link) bool {
	return slices.ContainsFunc(r.openAttempts, func(a *attempt) bool { return a.link == l })
}

// nextIsHedge reports whether the next attempt duplicates an open one, and so costs tokens. An attempt on a silent link
// does not count, because no working node has received it. The caller holds the mutex of conns.
func (r *route) nextIsHedge() bool {
	if r.trigger == afterFailure {
		return false
	}
	return slices.ContainsFunc(r.openAttempts, func(a *attempt) bool { return !a.link.silent })
}

// addAttempt records a new attempt on l. The caller holds the mutex of conns.
func (r *route) addAttempt(l *link) *attempt {
	l.attempts++
	a := &attempt{link: l, began: time.Now()}
	r.openAttempts = append(r.openAttempts, a)
	r.trigger = afterDelay
	r.triedAddrs = slices.DeleteFunc(r.triedAddrs, func(addr string) bool { return addr == l.addr })
	r.triedAddrs = append(r.triedAddrs, l.addr)
	return a
}

func (r *route) removeAttempt(ended *attempt) {
	r.openAttempts = slices.DeleteFunc(r.openAttempts, func(a *attempt) bool { return a == ended })
}

func (r *route) awaitsResponseFrom(addr string) bool {
	return slices.ContainsFunc(r.openAttempts, func(a *attempt) bool { return a.link.addr == addr })
}

// leastRecentlyTried returns a sorted copy of addrs. An address that was never tried has index -1, and so comes first.
func (r *route) leastRecentlyTried(addrs []string) []string {
	return slices.SortedStableFunc(slices.Values(addrs), func(a, b string) int {
		return slices.Index(r.triedAddrs, a) - slices.Index(r.triedAddrs, b)
	})
}

// candidates returns the addresses for the next attempt of r, the best first: the leader, and then
// the least recently tried.
func (c *conns) candidates(r *route) []string {
	if !r.toLeader() {
		return r.leastRecentlyTried(r.targets())
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	if len(r.triedAddrs) == 0 { // the first attempt goes to the presumed leader
		return []string{c.pickLocked()}
	}

	addrs := r.leastRecentlyTried(c.addressesLocked())
	isEarlyRetry := r.trigger == afterFailure && time.Since(r.began) < c.redialAfterLocked()
	if isEarlyRetry {
		// Early in a call, the addresses that have recently failed to respond go last: a dead node would stall the
		// call until the next hedge. In a longer outage, keep the order, because such a node may be the only one that
		// has recovered.
		addrs = c.unavoidedFirstLocked(addrs)
	}
	if c.leader.addr != "" && !r.awaitsResponseFrom(c.leader.addr) {
		return slices.Insert(addrs, 0, c.leader.addr)
	}
	return addrs
}

// unavoidedFirstLocked moves the avoided addresses to the end, and otherwise keeps the order.
func (c *conns) unavoidedFirstLocked(addrs []string) []string {
	var preferred, avoided []string
	for _, addr := range addrs {
		if c.avoidedLocked(addr) {
			avoided = append(avoided, addr)
		} else {
			preferred = append(preferred, addr)
		}
	}
	return append(preferred, avoided...)
}

// learnFromResponse records that a node has responded to the attempt a, with a result or a rejection. The link of a
// counts as healthy again, and its latency adjusts the hedge delay. leader is the leader that the response names, at
// which the next call starts.
func (c *conns) learnFromResponse(r *route, a *attempt, leader wire.Leader) {
	c.mu.Lock()
	c.replaceSuspectedLocked(a.link) // after a redial, later calls use the new link
	// Even a node that is partitioned from the leader can serve a call such as Status. Only a call to the leader
	// shows that the link is fit for lease operations.
	if !r.toLeader() {
		c.mu.Unlock()
		return
	}
	a.link.markHealthy()
	c.avoidOvertakenLocked(r, a)
	c.mu.Unlock()

	r.policy.observe(time.Since(a.began))
	c.noteResponse(a.link.addr, leader)
}

// avoidOvertakenLocked marks the suspected links as silent if they got this call before winner did, and still have no
// response. winner, the attempt that got a response, shows that the cluster works, so those links are at fault.
func (c *conns) avoidOvertakenLocked(r *route, winner *attempt) {
	for _, a := range r.openAttempts {
		if a.began.Before(winner.began) && a.link.suspected {
			a.link.silent = true
			c.avoidLocked(a.link.addr)
		}
	}
}
