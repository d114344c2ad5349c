package connlimit

import (
	"container/list"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"
)

const (
	// maxLingering limits the connections that a pool has given up, but not closed yet; see [state].
	maxLingering = 2048
	// evictionSamples is how many addresses an eviction compares. Comparing all would make a flood more expensive.
	evictionSamples = 8
)

// Logger is what a pool needs of hclog and slog.
type Logger interface {
	Warn(message string, args ...any)
}

// state is how a connection counts in its pool. The usual transitions are:
//
//	evictable -> protected  The caller has authenticated, so the connection is "trusted".
//	evictable -> lingering  The pool is over a limit, and gives up the connection.
//	lingering -> closed     [rejectionTime] has passed.
//	lingering -> protected  The caller has authenticated after all, and its address has room.
//
// A connection lingers, instead of being closed immediately, so that its client cannot reconnect in a tight loop.
type state int

const (
	closed    state = iota // not in the pool, either not yet or no longer
	evictable              // may be closed to admit a new connection
	protected              // keeps its place
	lingering              // rejected or evicted, and about to be closed
)

// counts has the number of connections in each state. The element for closed is meaningless.
type counts [lingering + 1]int

// admitted counts the connections that the pool has not given up.
func (n *counts) admitted() int { return n[evictable] + n[protected] }

// open counts the connections that use a file descriptor.
func (n *counts) open() int { return n.admitted() + n[lingering] }

func (n *counts) move(from, to state) {
	n[from]--
	n[to]++
}

// source has the connections of one IP address.
type source struct {
	host      string
	counts    counts
	evictable list.List // of *Conn, oldest first
}

// Pool limits the incoming connections of a port, in total and for each address. It is safe for concurrent use.
//
// If a full pool simply rejected new connections, idle connections from an attacker could lock out valid callers. So
// the pool instead evicts an old connection that has not authenticated. It rejects the new connection only if it finds
// nothing to evict.
type Pool struct {
	limits
	budgets cpuBudgets

	rejected atomic.Uint64
	logger   Logger
	warn     rate.Sometimes

	mu               sync.Mutex
	counts           counts               // Invariant: counts.open() <= limits.total.
	sources          map[string]*source   // the addresses with open connections
	evictableSources map[*source]struct{} // the addresses with evictable connections
	identities       identityCounts
}

func newPool(limits limits, logger Logger) *Pool {
	return &Pool{
		budgets:          newCPUBudgets(limits),
		limits:           limits,
		logger:           logger,
		warn:             rate.Sometimes{Interval: 10 * time.Second},
		sources:          map[string]*source{},
		evictableSources: map[*source]struct{}{},
		identities:       identityCounts{},
	}
}

// add counts the new connection c. If that exceeds a limit, add gives up one connection, possibly c itself, and returns
// it. The caller must close its socket: after a delay if its state is lingering, and immediately if it is closed.
func (p *Pool) add(c *Conn, host string) (excess *Conn) {
	p.mu.Lock()
	defer p.mu.Unlock()

	if p.sources[host] == nil {
		p.sources[host] = &source{host: host}
	}
	c.source = p.sources[host]
	// On a port without TLS, nobody can authenticate, so every connection counts as trusted.
	if p.authenticates() {
		p.setStateLocked(c, evictable)
	} else {
		p.setStateLocked(c, protected)
	}

	excess = p.excessLocked(c)
	if excess == nil {
		return nil
	}
	if p.mayLingerLocked(excess.source) {
		p.setStateLocked(excess, lingering)
	} else {
		p.setStateLocked(excess, closed)
	}
	return excess
}

// excessLocked returns the connection to give up after newcomer was added, or nil if no limit is exceeded. It picks an
// address, and then the oldest evictable connection of that address.
func (p *Pool) excessLocked(newcomer *Conn) *Conn {
	from := newcomer.source
	addressExceeded := from.counts.admitted() > p.perAddress
	poolExceeded := p.counts.open() > p.total || p.counts[evictable] > p.maxUntrusted
	if !addressExceeded && !poolExceeded {
		return nil
	}
	// An address over its own limit pays for that itself. If only the pool is full, pick an address that has many
	// evictable connections, as the source of a flood does.
	if !addressExceeded {
		from = p.mostEvictableLocked(from)
	}
	if oldest := from.evictable.Front(); oldest != nil {
		return oldest.Value.(*Conn)
	}
	return newcomer
}

// mostEvictableLocked returns the source with the most evictable connections, among newcomerSource and a random
// sample of others. In a tie, it prefers one of the others.
func (p *Pool) mostEvictableLocked(newcomerSource *source) *source {
	largest := newcomerSource
	sampled := 0
	for s := range p.evictableSources { // the order of a map is random
		if s != newcomerSource && s.evictable.Len() >= largest.evictable.Len() {
			largest = s
		}
		sampled++
		if sampled == evictionSamples {
			break
		}
	}
	return largest
}

// mayLingerLocked reports whether there are enough file descriptors to keep a rejected connection
// of s open for [rejectionTime].
func (p *Pool) mayLingerLocked(s *source) bool {
	return p.counts.open() <= p.total/2 && p.counts[lingering] < maxLingering && s.counts[lingering] < p.perAddress
}

// setStateLocked changes the state of c, and updates the counts and lists that depend on it.
func (p *Pool) setStateLocked(c *Conn, to state) {
	s := c.source
	if c.state == evictable {
		s.evictable.Remove(c.evictableEntry)
	}
	if to == evictable {
		c.evictableEntry = s.evictable.PushBack(c)
		p.evictableSources[s] = struct{}{}
	}

	p.counts.move(c.state, to)
	s.counts.move(c.state, to)
	c.state = to
	if s.evictable.Len() == 0 {
		delete(p.evictableSources, s)
	}
	if s.counts.open() == 0 {
		delete(p.sources, s.host)
	}
}

// protect exempts c from eviction. It reports false if c is closed, or if it lingers and its address has no room for
// it.
func (p *Pool) protect(c *Conn) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	placeTaken := c.state == lingering && c.source.counts.admitted() >= p.perAddress
	if c.state == closed || placeTaken {
		return false
	}
	p.setStateLocked(c, protected)
	return true
}

// remove stops counting c. It is idempotent.
func (p *Pool) remove(c *Conn) {
	p.mu.Lock()
	defer p.mu.Unlock()

	if c.state != closed {
		p.setStateLocked(c, closed)
	}
	if c.identity == "" {
		return
	}

	p.identities.remove(identityAt{c.identity, c.source.host})
	c.identity = ""
}

// admitIdentity counts c as a connection of identity, which is a client's authenticated name. So that one client cannot
// lock out all others, it may use only three quarters of the limit per address, and of the total limit.
// admitIdentity reports false if the client has no room left, or if c is closed.
func (p *Pool) admitIdentity(c *Conn, identity string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	client := identityAt{identity, c.source.host}
	atHost, total := p.identities.count(client)
	if c.state == closed || atHost >= threeQuartersOf(p.perAddress) || total >= threeQuartersOf(p.total) {
		return false
	}
	p.identities.add(client)
	c.identity = identity
	return true
}

func (p *Pool) stateOf(c *Conn) state {
	p.mu.Lock()
	defer p.mu.Unlock()
	return c.state
}

func (p *Pool) open() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.counts.open()
}

func (p *Pool) reportRejection(reason string, args ...any) {
	p.rejected.Add(1)
	p.warn.Do(func() { p.logger.Warn("rejecting connections: "+reason, args...) })
}
