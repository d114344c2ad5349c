package client

import (
	"errors"
	"slices"
	"time"

	"github.com/leasenode/leasenode/internal/rpc/wire"
)

// route records the attempts of one call, and chooses the address and the connection ([link]) for its next attempt.
// That attempt is either a retry, which replaces a failed one, or a hedge, which duplicates a slow one.
type route struct {
	targets      func() []string // the addresses to try, or nil for a call to the leader
	began        time.Time
	openAttempts []*attempt     // the attempts in flight
	triedAddrs   []string       // the most recent last
	trigger      attemptTrigger // why the next attempt is made

	hedgeAfter time.Duration // how long an attempt may take before it is hedged
	policy     *hedgePolicy  // limits hedges with a budget of tokens
	hedgeCost  float64       // the tokens that one hedge takes from that budget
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

// chooseLinkLocked returns the link to the first of addrs that can take an attempt of r. If needsRedial is set, the
// caller must open a new connection to that address instead of using l.
func (c *conns) chooseLinkLocked(r *route, addrs []string) (l *link, needsRedial bool, err error) {
	for _, addr := range addrs {
		l, err = c.linkLocked(addr)
		if err != nil {
			return nil, false, err
		}
		if c.needsRedialLocked(r, l) {
			return l, true, nil
		}
		if !r.hasOpenAttempt(l) {
			return l, false, nil
		}
	}
	return nil, false, errNoAttemptNow
}

// needsRedialLocked reports whether r should open a new connection instead of using l. Behind a load balancer, a new
// connection to the same address may reach a node that works.
func (c *conns) needsRedialLocked(r *route, l *link) bool {
	alreadyTried := slices.Contains(r.triedAddrs, l.addr)
	if !alreadyTried || !l.suspected { // a link is suspected once an attempt on it has failed or is overdue
		return false
	}
	minWait := max(c.redialAfterLocked(), r.hedgeAfter)
	return time.Since(l.redialWaitBegan) >= minWait
}

func (r *route) hasOpenAttempt(l *link) bool {
	return slices.ContainsFunc(r.openAttempts, func(a *attempt) bool { return a.link == l })
}

// nextIsHedge reports whether the next attempt duplicates an open one, and so costs tokens. The caller holds the mutex
// of conns.
func (r *route) nextIsHedge() bool {
	if r.trigger == afterFailure {
		return false
	}
	mayBeInProgress := func(a *attempt) bool { return !a.link.silent } // a silent link seems dead, not just slow
	return slices.ContainsFunc(r.openAttempts, mayBeInProgress)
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

// candidates returns the addresses for the next attempt of r, the best first.
func (c *conns) candidates(r *route) []string {
	if r.toLeader() {
		return c.leaderCandidates(r)
	}
	return r.leastRecentlyTried(r.targets())
}

// leaderCandidates returns the presumed leader, and then the other addresses, the least recently tried first.
func (c *conns) leaderCandidates(r *route) []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	isFirstAttempt := len(r.triedAddrs) == 0
	if isFirstAttempt {
		return []string{c.pickLocked()} // the leader if it is known, and otherwise the next endpoint
	}

	addrs := r.leastRecentlyTried(c.addressesLocked())
	isLongOutage := time.Since(r.began) >= c.redialAfterLocked()
	if r.trigger == afterFailure && !isLongOutage {
		// A dead node would stall the call until the next hedge, so the addresses that have recently failed to respond
		// go last. In a long outage they do not, because one of them may be the only node that has recovered.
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

// learnFromResponse records that a node has responded to the attempt a, with a result or a rejection. leader is the
// leader that the response names, at which the next call starts.
func (c *conns) learnFromResponse(r *route, a *attempt, leader wire.Leader) {
	c.updateLinks(r, a)
	if r.toLeader() {
		r.policy.observe(time.Since(a.began)) // adjusts the hedge delay
		c.noteResponse(a.link.addr, leader)
	}
}

// updateLinks records which links work and which do not, after the attempt winner has got a response.
func (c *conns) updateLinks(r *route, winner *attempt) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.replaceSuspectedLocked(winner.link) // after a redial, later calls use the new link

	// Even a node that is partitioned from the leader can serve a call such as Status. Only a call to the leader
	// shows that the link is fit for lease operations.
	if r.toLeader() {
		winner.link.markHealthy()
		c.avoidOvertakenLocked(r, winner)
	}
}

// avoidOvertakenLocked gives up on the links whose attempts began before winner, and still have no response:
//
//  1. The first attempt goes to node A, which hangs. The link to A becomes suspected: either A or the whole cluster
//     has a problem.
//  2. A hedge, the winner, goes to node B, which responds. So the cluster works, and the link to A is marked silent.
//  3. For a while, new calls avoid A: they try other addresses first.
func (c *conns) avoidOvertakenLocked(r *route, winner *attempt) {
	for _, a := range r.openAttempts {
		if a.began.Before(winner.began) && a.link.suspected {
			a.link.silent = true
			c.avoidLocked(a.link.addr)
		}
	}
}
