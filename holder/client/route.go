package client

import (
	"slices"
	"time"

	"github.com/leasenode/leasenode/internal/rpc/callstream"
	"github.com/leasenode/leasenode/internal/rpc/wire"
)

// redialInterval limits the rate of extra connections, over all addresses of a client.
const redialInterval = 500 * time.Millisecond

// link is a connection for short calls. An address is not a node: behind a load balancer or a DNS
// name, a new connection may reach another. The mutex of conns guards the mutable fields.
type link struct {
	addr    string
	channel *channel
	conn    *callstream.Conn // over channel

	attempts int // in progress
	// suspected is when the current run of failed or overdue attempts began, or zero. Dialing a
	// replacement resets it.
	suspected time.Time
	// silent is set when another link has served a call that went to this one first, or a check
	// has found it dead.
	silent bool
}

// route is where one call has sent its attempts.
type route struct {
	targets  func() []string // as in rpc
	began    time.Time
	open     []*attempt
	tried    []string      // addresses, the most recent last
	retrying bool          // the next attempt replaces one that failed
	delay    time.Duration // the current hedge delay
	policy   *hedgePolicy
	tokens   float64 // the cost of a hedge
}

func (r *route) toLeader() bool { return r.targets == nil }

// begin adds an attempt to r. It returns nil if r has open attempts and no other node or no hedge
// budget is left. Release the link after the attempt.
func (c *conns) begin(r *route) (*attempt, error) {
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
			paid := r.policy.spend(r.tokens)
			if !paid {
				break
			}
		}

		if redial {
			l.suspected = time.Now()
			l, err = c.newLinkLocked(addr)
			if err != nil {
				return nil, err
			}
		}
		return r.addAttempt(l), nil
	}
	return nil, nil
}

// needsRedialLocked reports whether r should try a new connection instead of l, which has long been failing.
func (c *conns) needsRedialLocked(r *route, l *link) bool {
	if !slices.Contains(r.tried, l.addr) || l.suspected.IsZero() {
		return false
	}
	return time.Since(l.suspected) >= max(c.redialAfterLocked(), r.delay)
}

func (r *route) hasOpenAttempt(l *link) bool {
	return slices.ContainsFunc(r.open, func(a *attempt) bool { return a.link == l })
}

// nextIsHedge reports whether the next attempt duplicates an open one. Those on silent links do not count,
// because leaving a silent node adds no load to the nodes that work. The caller holds the mutex of conns.
func (r *route) nextIsHedge() bool {
	return !r.retrying && slices.ContainsFunc(r.open, func(a *attempt) bool { return !a.link.silent })
}

// addAttempt records a new attempt on l. The caller holds the mutex of conns.
func (r *route) addAttempt(l *link) *attempt {
	l.attempts++
	a := &attempt{link: l, began: time.Now()}
	r.open = append(r.open, a)
	r.retrying = false
	r.tried = slices.DeleteFunc(r.tried, func(addr string) bool { return addr == l.addr })
	r.tried = append(r.tried, l.addr)
	return a
}

// candidates returns the addresses for the next attempt of r, the best first: the leader, and then
// the least recently tried.
func (c *conns) candidates(r *route) []string {
	byLastAttempt := func(addrs []string) []string {
		return slices.SortedStableFunc(slices.Values(addrs), func(a, b string) int {
			return slices.Index(r.tried, a) - slices.Index(r.tried, b)
		})
	}
	if !r.toLeader() {
		return byLastAttempt(r.targets())
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	if len(r.tried) == 0 {
		return []string{c.pickLocked()}
	}

	addrs := byLastAttempt(c.addressesLocked())
	if r.retrying && time.Since(r.began) < c.redialAfterLocked() {
		// Early retries try the avoided addresses last, because a dead node would cost a hedge delay.
		// Later ones do not, because that node may be the only one that is back.
		preferred := slices.DeleteFunc(slices.Clone(addrs), c.avoidedLocked)
		addrs = append(preferred, addrs...)
	}
	if c.leader != "" && !slices.ContainsFunc(r.open, func(a *attempt) bool { return a.link.addr == c.leader }) {
		return slices.Insert(addrs, 0, c.leader)
	}
	return addrs
}

// redialAfterLocked returns the minimum time between extra connections to one address.
func (c *conns) redialAfterLocked() time.Duration {
	return redialInterval * time.Duration(len(c.addressesLocked()))
}

// linkLocked returns the current link to addr, and creates it if there is none.
func (c *conns) linkLocked(addr string) (*link, error) {
	if c.closed {
		return nil, errClientClosed
	}
	if l, ok := c.open[addr]; ok {
		return l, nil
	}
	l, err := c.newLinkLocked(addr)
	if err == nil {
		c.open[addr] = l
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
	if l.attempts == 0 && !c.closed && c.open[l.addr] != l {
		delete(c.links, l)
		c.background.Go(func() { _ = l.conn.Close() }) // it can block on a dead peer
	}
}

// suspect records that an attempt on l has failed or is overdue.
func (c *conns) suspect(l *link) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.checkNodesLocked()
	if l.suspected.IsZero() {
		l.suspected = time.Now()
	}
}

// noteServed records that a node has served the attempt a of r, and the leader that it named.
func (c *conns) noteServed(r *route, a *attempt, leader wire.Leader) {
	c.mu.Lock()
	l := a.link
	if old := c.open[l.addr]; old != nil && old != l && !old.suspected.IsZero() {
		c.open[l.addr] = l // the new connection works, so it replaces the suspected one
		c.closeUnusedLocked(old)
	}
	if !r.toLeader() { // it proves no more, because a node that is partitioned from the leader serves it too
		c.mu.Unlock()
		return
	}

	l.suspected = time.Time{}
	l.silent = false
	for _, other := range r.open {
		if other.began.Before(a.began) && !other.link.suspected.IsZero() {
			other.link.silent = true
			c.avoidLocked(other.link.addr)
		}
	}
	c.mu.Unlock()
	r.policy.observe(time.Since(a.began))
	c.noteResponse(l.addr, leader)
}
