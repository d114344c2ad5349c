package client

import (
	"context"
	"slices"
	"time"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/internal/rpc/wire"
)

// This file discovers the cluster's nodes, its "members", so that a client can use more than the endpoints that
// it was given. The result is c.knownAddrs, the addresses that calls try.
//
// With [WithFixedEndpoints], c.endpointsOnly is set and nothing is discovered.
//
// A busy client refreshes the list after a response, in learnMembers, and notes the time in c.learnedAt. An
// idle client gets no responses, so discoverLoop refreshes it instead.

const (
	// membersInterval is how often a client refreshes the member list.
	membersInterval = 30 * time.Second
	// idleAfter is how long discoverLoop waits at first, in case the client makes a call.
	idleAfter = 100 * time.Millisecond
	// idleLookupTimeout limits each lookup of discoverLoop.
	idleLookupTimeout = 5 * time.Second
)

// discoverLoop refreshes the member list whenever learnMembers has not done so recently. It retries sooner
// until it has found every member, since the cluster may still be starting.
func (c *conns) discoverLoop() {
	delay := idleAfter
	for retry.Sleep(c.lifetime, delay) {
		c.mu.Lock()
		upToDate := time.Since(c.learnedAt) < membersInterval
		c.mu.Unlock()
		if !upToDate {
			upToDate = c.lookUpMembers(c.addresses, idleLookupTimeout)
		}

		if upToDate {
			delay = membersInterval
		} else {
			delay = min(2*delay, membersInterval)
		}
	}
}

// lookUpMembers gets the member list from one of targets, and reports whether it has all addresses.
func (c *conns) lookUpMembers(targets func() []string, timeout time.Duration) bool {
	ctx, cancel := context.WithTimeout(c.lifetime, timeout)
	defer cancel()
	status, err := call(ctx, c, &rpc[*leasepb.StatusResponse]{
		effect:  wire.Reads,
		targets: targets,
		do:      fetchStatus,
		quiet:   true,
	})
	members := status.GetMembers()
	if err != nil || len(members) == 0 {
		return false
	}
	c.setMembers(members)
	return !slices.ContainsFunc(members, func(m *leasepb.Member) bool { return m.GetApiAddr() == "" })
}

// learnMembers refreshes the member list in the background if that is due, starting at addr, which
// has just responded. The client can thus find the cluster even after all of its endpoints are
// replaced. A failed lookup is retried until the next is due.
func (c *conns) learnMembers(addr string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.endpointsOnly || c.closed || time.Since(c.learnedAt) < membersInterval {
		return
	}
	c.learnedAt = time.Now()
	c.background.Go(func() {
		c.lookUpMembers(func() []string { return append([]string{addr}, c.addresses()...) }, membersInterval)
	})
}

// learnMembersNow refreshes the member list synchronously, from any node.
func (c *conns) learnMembersNow(ctx context.Context) error {
	if c.endpointsOnly {
		return nil
	}
	status, err := readAny(ctx, c, fetchStatus)
	if err == nil {
		c.setMembers(status.GetMembers())
	}
	return err
}

// setMembers replaces the known addresses with the endpoints and up to maxLearned addresses of members.
func (c *conns) setMembers(members []*leasepb.Member) {
	c.mu.Lock()
	defer c.mu.Unlock()
	addrs := map[string]string{}
	known := slices.Clone(c.endpoints)
	for _, m := range members {
		addr := m.GetApiAddr()
		if addr == "" { // it is down; keep its last address
			addr = c.members[m.GetId()]
		}
		addrs[m.GetId()] = addr
		if addr != "" && !slices.Contains(known, addr) && len(known) < len(c.endpoints)+maxLearned {
			known = append(known, addr)
		}
	}

	c.members = addrs
	c.knownAddrs = known
	if !c.closed {
		c.resolveAhead(known) // fills the DNS cache
	}
}

// forgetMember drops the address of a member that was removed from the cluster, unless no other is known. A
// removed node briefly keeps responding, but its status is misleading: the other nodes reject it, so it reports
// them as down.
func (c *conns) forgetMember(id string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	left := slices.DeleteFunc(slices.Clone(c.knownAddrs), func(addr string) bool { return addr == c.members[id] })
	if len(left) > 0 {
		c.knownAddrs = left
	}
}

// addresses returns the endpoints and the addresses of the other members. The caller must not
// change it.
func (c *conns) addresses() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.addressesLocked()
}

func (c *conns) addressesLocked() []string {
	if c.knownAddrs == nil {
		return c.endpoints
	}
	return c.knownAddrs
}
