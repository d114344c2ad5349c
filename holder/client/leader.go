package client

import (
	"cmp"
	"slices"
	"time"

	"github.com/leasenode/leasenode/internal/rpc/wire"
)

// This file chooses the address at which a call starts. Responses carry a leader hint: the address of the
// node that the sender takes for the leader. The client follows a hint unless its connection to that node is in doubt.
// A follower then forwards the calls.

// electionTime is how long calls may fail before the client counts that as an outage.
const electionTime = time.Second

// leaderSearch is what a client knows about the way to the leader. The mutex of conns guards it.
type leaderSearch struct {
	// addr is the address to use, or "" if there is none. It can be that of a follower, which forwards calls.
	addr         string
	nextEndpoint int       // without addr, calls try the known addresses from this index
	failingSince time.Time // when a call to the leader first failed after its latest response, or zero
	doubtedSince time.Time // the same for any request that has failed or was overdue; see silence.go
}

func (s *leaderSearch) inOutage() bool {
	return !s.failingSince.IsZero() && time.Since(s.failingSince) >= electionTime
}

// pick returns the address at which a call starts: the leader if it is known.
func (c *conns) pick() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.pickLocked()
}

func (c *conns) pickLocked() string {
	if c.knowsLeaderLocked() {
		return c.leader.addr
	}
	return c.rotationLocked(c.leader.nextEndpoint)[0]
}

func (c *conns) knowsLeaderLocked() bool {
	return c.leader.addr != "" && c.stateLocked(c.leader.addr) < linkSilent
}

// rotation returns the reachable addresses, beginning at that index, but those whose connection is in doubt last.
func (c *conns) rotation(first int) []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.rotationLocked(first)
}

func (c *conns) rotationLocked(first int) []string {
	addrs := c.addressesLocked()
	first %= len(addrs)
	rotated := slices.Concat(addrs[first:], addrs[:first])
	return c.workingFirstLocked(slices.DeleteFunc(rotated, c.isUnreachableLocked))
}

// workingFirstLocked sorts addrs by the state of their connections, and otherwise keeps the order. Until one is
// established, a dial in progress is as good as any other, so that the first calls of a client share it.
func (c *conns) workingFirstLocked(addrs []string) []string {
	anyReady := slices.ContainsFunc(addrs, func(addr string) bool { return c.stateLocked(addr) == linkReady })
	rank := func(addr string) linkState {
		state := c.stateLocked(addr)
		if state == linkUnused || (state == linkConnecting && !anyReady) {
			return linkReady
		}
		return state
	}
	slices.SortStableFunc(addrs, func(a, b string) int { return cmp.Compare(rank(a), rank(b)) })
	return addrs
}

// noteResponse records that the leader has responded on l, and follows the response's hint.
func (c *conns) noteResponse(l *link, leader wire.Leader) {
	defer c.refreshMembersIfDue(l.addr) // runs after the unlock
	c.mu.Lock()
	defer c.mu.Unlock()
	l.failing = false
	l.avoided = false
	l.authenticated = true
	c.leader.doubtedSince = time.Time{}
	c.leader.failingSince = time.Time{}
	c.leader.addr = l.addr // this node works, so keep using it unless the hint below names a usable leader
	c.followHintLocked(leader.APIAddr)
}

// noteFailure records that a call to the leader was not served on l. It moves on: to the leader that the node has
// named, if any, or else to the next known address.
func (c *conns) noteFailure(l *link, grpcErr error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.markFailingLocked(l)
	l.avoided = !wire.IsServerStatus(grpcErr) || wrongCluster(grpcErr) != nil
	if c.leader.failingSince.IsZero() {
		c.leader.failingSince = time.Now()
	}

	if i := slices.Index(c.addressesLocked(), l.addr); i >= 0 {
		c.leader.nextEndpoint = i + 1
	}
	if c.leader.addr == l.addr {
		c.leader.addr = ""
	}
	if named := wire.LeaderOf(grpcErr).APIAddr; named != l.addr {
		c.followHintLocked(named)
	}
}

// followHintLocked makes addr the leader's address, unless it cannot be used.
func (c *conns) followHintLocked(addr string) {
	if c.endpointsOnly || addr == "" || addr == c.leader.addr {
		return
	}
	// Hints must not make the client open an unlimited number of connections.
	if _, open := c.current[addr]; !open && len(c.current) >= len(c.endpoints)+maxLearned {
		return
	}
	if l, err := c.linkLocked(addr, 0); err == nil && l.state() <= linkUnused && !l.avoided {
		c.leader.addr = addr
	}
}
