package client

import (
	"slices"
	"time"

	"github.com/leasenode/leasenode/internal/rpc/callstream"
	"github.com/leasenode/leasenode/internal/rpc/wire"
)

// This file chooses the address and the connection, or "link", for each attempt of a call. An attempt is overdue after
// the "hedge delay". The call may then send a "hedge": a second attempt, while the first stays open.
//
// Each address has one current link, in c.currentLinks. A link becomes "suspected" when an attempt on it fails
// or is overdue. If it stays suspected for a while, a call "redials": it tries a new link to the same address,
// which behind a load balancer or a DNS name may reach another node. If the new link works, it becomes the
// current one. Otherwise it is closed when its attempt ends.

// redialInterval is the average time between a client's redials; see redialAfterLocked.
const redialInterval = 500 * time.Millisecond

// link is a connection for short calls, as opposed to polls and watches. The mutex of conns guards the mutable
// fields.
type link struct {
	addr    string
	channel *channel         // the gRPC connection
	conn    *callstream.Conn // sends calls over channel

	attempts int // in progress
	// suspectedSince is when the link became suspected, or zero if it is not. A redial sets it to the current
	// time, which delays the next redial.
	suspectedSince time.Time
	// silent means that the link seems dead, not just slow: another link has served a call that went to this
	// one first, or a check in silence.go has failed.
	silent bool
}

// route is where one call has sent its attempts.
type route struct {
	targets      func() []string // the addresses to try, or nil for a call to the leader
	began        time.Time
	openAttempts []*attempt    // in flight
	triedAddrs   []string      // addresses, the most recent last
	retrying     bool          // the next attempt replaces one that failed
	delay        time.Duration // the current hedge delay
	policy       *hedgePolicy  // has the budget of tokens that limits hedges
	hedgeCost    float64       // the tokens that one hedge takes from that budget
}

func (r *route) toLeader() bool { return r.targets == nil }

// beginAttempt adds an attempt to r, at the best address where it has none in flight. It returns nil without an error
// if there is no such address, or if the attempt would be a hedge and the budget is used up. Pass the attempt's link to
// [conns.release] afterward.
func (c *conns) beginAttempt(r *route) (*attempt, error) {
	addrs := c.candidates(r)
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, addr := range addrs {
		l, err := c.linkLocked(addr)
		if err != nil {
			return nil, err
		}
		redial := c.needsRedialLocked(r, l)
		if !redial && r.hasOpenAttempt(l) {
			continue
		}
		if r.nextIsHedge() {
			paid := r.policy.spend(r.hedgeCost)
			if !paid {
				break
			}
		}

		if redial {
			l.suspectedSince = time.Now()
			l, err = c.newLinkLocked(addr)
			if err != nil {
				return nil, err
			}
		}
		return r.addAttempt(l), nil
	}
	return nil, nil
}

// needsRedialLocked reports whether r should redial instead of using l. It should if it has already tried that
// address, and l has been suspected for long enough.
func (c *conns) needsRedialLocked(r *route, l *link) bool {
	if !slices.Contains(r.triedAddrs, l.addr) || l.suspectedSince.IsZero() {
		return false
	}
	return time.Since(l.suspectedSince) >= max(c.redialAfterLocked(), r.delay)
}

func (r *route) hasOpenAttempt(l *link) bool {
	return slices.ContainsFunc(r.openAttempts, func(a *attempt) bool { return a.link == l })
}

// nextIsHedge reports whether the next attempt duplicates an open one. Those on silent links do not count,
// because leaving a silent node adds no load to the nodes that work. The caller holds the mutex of conns.
func (r *route) nextIsHedge() bool {
	return !r.retrying && slices.ContainsFunc(r.openAttempts, func(a *attempt) bool { return !a.link.silent })
}

// addAttempt records a new attempt on l. The caller holds the mutex of conns.
func (r *route) addAttempt(l *link) *attempt {
	l.attempts++
	a := &attempt{link: l, began: time.Now()}
	r.openAttempts = append(r.openAttempts, a)
	r.retrying = false
	r.triedAddrs = slices.DeleteFunc(r.triedAddrs, func(addr string) bool { return addr == l.addr })
	r.triedAddrs = append(r.triedAddrs, l.addr)
	return a
}

// candidates returns the addresses for the next attempt of r, the best first: the leader, and then
// the least recently tried.
func (c *conns) candidates(r *route) []string {
	// An address that was never tried has index -1, and so sorts first.
	byLastAttempt := func(addrs []string) []string {
		return slices.SortedStableFunc(slices.Values(addrs), func(a, b string) int {
			return slices.Index(r.triedAddrs, a) - slices.Index(r.triedAddrs, b)
		})
	}
	if !r.toLeader() {
		return byLastAttempt(r.targets())
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	if len(r.triedAddrs) == 0 { // the first attempt goes to the presumed leader
		return []string{c.pickLocked()}
	}

	addrs := byLastAttempt(c.addressesLocked())
	if r.retrying && time.Since(r.began) < c.redialAfterLocked() {
		// An address is "avoided" if it has recently failed to respond. Early in a call, retries prefer the
		// others, because a dead node would cost a hedge delay. In a longer outage they do not, because that
		// node may be the only one that is back. Listing an address twice is harmless.
		preferred := slices.DeleteFunc(slices.Clone(addrs), c.avoidedLocked)
		addrs = append(preferred, addrs...)
	}
	if c.leader != "" && !slices.ContainsFunc(r.openAttempts, func(a *attempt) bool { return a.link.addr == c.leader }) {
		return slices.Insert(addrs, 0, c.leader)
	}
	return addrs
}

// redialAfterLocked returns the minimum time between redials of one address. It grows with the number of
// addresses, to 1.5 s for three, so that the total rate stays the same.
func (c *conns) redialAfterLocked() time.Duration {
	return redialInterval * time.Duration(len(c.addressesLocked()))
}

// linkLocked returns the current link to addr, and creates it if there is none.
func (c *conns) linkLocked(addr string) (*link, error) {
	if c.closed {
		return nil, errClientClosed
	}
	if l, ok := c.currentLinks[addr]; ok {
		return l, nil
	}
	l, err := c.newLinkLocked(addr)
	if err == nil {
		c.currentLinks[addr] = l
	}
	return l, err
}

func (c *conns) newLinkLocked(addr string) (*link, error) {
	conn, err := c.connect(addr)
	if err != nil {
		return nil, err
	}
	l := &link{addr: addr, channel: conn, conn: callstream.Over(conn.ClientConn)}
	c.links[l] = struct{}{}
	return l, nil
}

// release ends one attempt on l.
func (c *conns) release(l *link) {
	c.mu.Lock()
	defer c.mu.Unlock()
	l.attempts--
	c.closeUnusedLocked(l)
}

// closeUnusedLocked closes l if it is neither current nor in use.
func (c *conns) closeUnusedLocked(l *link) {
	if l.attempts == 0 && !c.closed && c.currentLinks[l.addr] != l {
		delete(c.links, l)
		c.background.Go(func() { _ = l.conn.Close() }) // it can block on a dead peer
	}
}

// markSuspected records that an attempt on l has failed or is overdue.
func (c *conns) markSuspected(l *link) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.checkNodesLocked() // looks for dead connections in the background
	if l.suspectedSince.IsZero() {
		l.suspectedSince = time.Now()
	}
}

// noteServed records that a node has served the attempt a of r, and the leader that it named.
func (c *conns) noteServed(r *route, a *attempt, leader wire.Leader) {
	c.mu.Lock()
	l := a.link
	if old := c.currentLinks[l.addr]; old != nil && old != l && !old.suspectedSince.IsZero() {
		c.currentLinks[l.addr] = l // the new connection works, so it replaces the suspected one
		c.closeUnusedLocked(old)
	}

	// Even a node that is partitioned from the leader can serve a call such as Status. Only a call to the leader
	// shows that the link is fit for lease operations.
	if !r.toLeader() {
		c.mu.Unlock()
		return
	}

	l.suspectedSince = time.Time{}
	l.silent = false

	// The cluster works, so a suspected link that got this call earlier, and still has no response, is at fault.
	for _, other := range r.openAttempts {
		if other.began.Before(a.began) && !other.link.suspectedSince.IsZero() {
			other.link.silent = true
			c.avoidLocked(other.link.addr)
		}
	}
	c.mu.Unlock()
	// Adapt the hedge delay to this latency, and remember where the next call should start.
	r.policy.observe(time.Since(a.began))
	c.noteResponse(l.addr, leader)
}
