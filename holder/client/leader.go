package client

import (
	"slices"
	"time"

	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/internal/rpc/wire"
)

// This file chooses the address at which a call starts. Responses carry a leader hint: the address of the
// node that the sender takes for the leader. The client follows the hints, and avoids addresses that have
// recently failed.

// firstAvoid and maxAvoid limit how long an unresponsive address is avoided.
const (
	firstAvoid = time.Second
	maxAvoid   = time.Minute
)

// leaderSearch is what a client knows about the way to the leader. The mutex of conns guards it.
type leaderSearch struct {
	// addr is the address to use, or "" if there is none. It can be that of a follower, which forwards calls.
	addr         string
	nextEndpoint int                       // without addr, calls try the known addresses from this index
	backoffs     map[string]addressBackoff // the addresses that have recently failed
	respondedAt  map[string]time.Time      // when each address last served a call to the leader
}

func newLeaderSearch() leaderSearch {
	return leaderSearch{backoffs: map[string]addressBackoff{}, respondedAt: map[string]time.Time{}}
}

// addressBackoff is the state of an address that recently failed to respond.
type addressBackoff struct {
	failures int
	until    time.Time // until then, others are tried first
}

// pickLocked returns the address at which a call starts: the leader if it is known.
func (c *conns) pickLocked() string {
	if c.leader.addr != "" {
		return c.leader.addr
	}
	return c.endpointLocked()
}

// endpointLocked returns the next address that is not being avoided, or simply the next if all are.
func (c *conns) endpointLocked() string {
	addrs := c.addressesLocked()
	for i := range addrs {
		if addr := addrs[(c.leader.nextEndpoint+i)%len(addrs)]; !c.avoidedLocked(addr) {
			return addr
		}
	}
	return addrs[c.leader.nextEndpoint%len(addrs)]
}

// noteResponse records a response from a node, and its leader hint.
func (c *conns) noteResponse(from string, leader wire.Leader) {
	defer c.refreshMembersIfDue(from) // runs after the unlock
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.leader.backoffs, from)
	c.leader.respondedAt[from] = time.Now()
	c.leader.addr = from // this node works, so keep using it unless the hint below names a usable leader
	if !c.endpointsOnly {
		c.followHintLocked(leader.APIAddr)
	}
}

// silentSince reports whether addr has not responded since t, although the address at which new calls start has
// responded. The second condition distinguishes one dead node from a cluster that is slow as a whole.
func (c *conns) silentSince(addr string, t time.Time) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.leader.respondedAt[addr].Before(t) && c.leader.respondedAt[c.pickLocked()].After(t)
}

// noteFailure records that a node did not serve a call, and follows its leader hint, if any. A node
// that did not respond is avoided for a while even if others report it as the leader, since it may
// be unreachable only from here. Nodes of other clusters are avoided too.
func (c *conns) noteFailure(from string, grpcErr error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	ourClusterResponded := wire.IsServerStatus(grpcErr) && wrongCluster(grpcErr) == nil
	if ourClusterResponded {
		delete(c.leader.backoffs, from)
	} else {
		c.avoidLocked(from)
	}

	// Move on from this node: to the leader that it has named, or else to the next known address.
	if i := slices.Index(c.addressesLocked(), from); i >= 0 {
		c.leader.nextEndpoint = i + 1
	}
	if c.leader.addr == from {
		c.leader.addr = ""
	}
	if named := wire.LeaderOf(grpcErr).APIAddr; !c.endpointsOnly && named != from {
		c.followHintLocked(named)
	}
}

// followHintLocked makes addr the leader's address, unless it cannot be used.
func (c *conns) followHintLocked(addr string) {
	if addr == "" || c.avoidedLocked(addr) {
		return
	}
	// Hints must not make the client open an unlimited number of connections.
	if _, open := c.currentLinks[addr]; !open && len(c.currentLinks) >= len(c.endpoints)+maxLearned {
		return
	}
	if _, err := c.linkLocked(addr); err != nil {
		return
	}
	c.leader.addr = addr
}

func (c *conns) avoidedLocked(addr string) bool {
	return time.Now().Before(c.leader.backoffs[addr].until)
}

// avoidLocked makes new calls start elsewhere for a time that doubles with each failure. It ignores failures
// while addr is already avoided, so that many calls that fail together double the time only once.
func (c *conns) avoidLocked(addr string) {
	avoid := retry.Backoff{Initial: firstAvoid, Max: maxAvoid, Multiplier: 2, Jitter: 0.1}
	if s := c.leader.backoffs[addr]; !c.avoidedLocked(addr) {
		until := time.Now().Add(avoid.Delay(s.failures))
		c.leader.backoffs[addr] = addressBackoff{failures: s.failures + 1, until: until}
	}
}
