package client

import (
	"math/rand/v2"
	"slices"
	"time"

	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// If one connection fails silently, calls use the others, and gRPC's keepalive closes it within 20 s. This file handles
// the two cases in which only a new connection helps:
//
//   - A firewall has dropped all connections without notifying either end.
//   - The address is a load balancer, and the connection leads to a node that cannot serve.
//
// Both look like an outage or an overload, in which handshakes do harm. So the client opens no connection while any
// node responds at its own address.

const (
	// hedgeGrace is how long the other connections get to serve a call, before a check begins.
	hedgeGrace = 250 * time.Millisecond
	// silenceThreshold is the least time that connections get to respond to a health check.
	silenceThreshold = 500 * time.Millisecond
	// maxProbes health checks reach a working node, even if two of five have failed.
	maxProbes = 3
	// maxCheckInterval limits the pause between checks, which doubles while something responds to them.
	maxCheckInterval = 4 * time.Second
)

// doubt is the state of the checks since the leader's latest response.
type doubt struct {
	raised bool // a request has failed or was overdue
	checks int  // those to which something has responded
}

// noteOverdue records that a response on l is late.
func (c *conns) noteOverdue(l *link) {
	c.mu.Lock()
	defer c.mu.Unlock()
	l.silentAt = l.channel.bytesReceived()
	l.avoided = true
	c.markFailingLocked(l)
}

// markFailing records that a request on l was not served.
func (c *conns) markFailing(l *link) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.markFailingLocked(l)
}

func (c *conns) markFailingLocked(l *link) {
	l.failing = true
	c.leader.doubt.raised = true
	wakeup.Signal(c.checkDue)
}

func (c *conns) isSilent(l *link) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return l.state() == linkSilent
}

// traffic is how many bytes each link had received at some time.
type traffic map[*link]int64

func (t traffic) heardOn(l *link) bool { return l.channel.bytesReceived() != t[l] }

func (c *conns) trafficSoFar() traffic {
	c.mu.Lock()
	defer c.mu.Unlock()
	t := traffic{}
	for l := range c.links {
		t[l] = l.channel.bytesReceived()
	}
	return t
}

// finding is what the client has received since some time.
type finding uint8

const (
	nothingResponds   finding = iota
	somethingResponds         // at an address that may be a load balancer
	nodeResponds              // at the node's own address
	leaderResponds
)

func (c *conns) findingSince(before traffic) finding {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.leader.doubt.raised {
		return leaderResponds
	}
	found := nothingResponds
	for l := range c.links {
		switch {
		case !before.heardOn(l):
		case c.members.isOwnAddress(l.addr):
			return nodeResponds
		default:
			found = somethingResponds
		}
	}
	return found
}

// checkLoop checks the connections while attempts fail or are overdue.
func (c *conns) checkLoop() {
	for {
		select {
		case <-c.checkDue:
		case <-c.lifetime.Done():
			return
		}
		switch c.check(c.trafficSoFar()) {
		case leaderResponds:
		case nothingResponds: // such a check costs no node anything, and a partition can end at any time
			retry.Sleep(c.lifetime, silenceThreshold)
		default:
			retry.Sleep(c.lifetime, c.nextCheckInterval())
		}
	}
}

func (c *conns) nextCheckInterval() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.leader.doubt.checks++
	return retry.Doubling(silenceThreshold, maxCheckInterval).Delay(c.leader.doubt.checks - 1)
}

// check tries a new connection, unless a node responds on the existing ones.
func (c *conns) check(before traffic) finding {
	retry.Sleep(c.lifetime, hedgeGrace)
	if c.findingSince(before) == nothingResponds {
		c.probeEstablished(before)
	}
	found := c.findingSince(before)
	if found >= nodeResponds || c.hasUnusedAddress() {
		return found
	}

	if old := c.replaceable(); old != nil && c.budget.Take(c.lifetime, retry.Urgent) {
		c.background.Go(func() { c.tryReplacing(old, before) })
	}
	return found
}

// hasUnusedAddress reports whether the next retry or hedge opens a new connection anyway.
func (c *conns) hasUnusedAddress() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.ContainsFunc(c.addressesLocked(), func(addr string) bool { return c.stateLocked(addr) == linkUnused })
}

// probeEstablished sends health checks until one gets a response, and gives them time for that. A node that waits for a
// slow leader leaves calls unanswered, but not those.
func (c *conns) probeEstablished(before traffic) {
	links := c.shuffledLinks(func(l *link) bool { return l.isEstablished() && !l.probing })
	if len(links) == 0 {
		return
	}
	var ended <-chan struct{}
	for _, l := range links[:min(len(links), maxProbes)] {
		if !c.budget.Take(c.lifetime, retry.Urgent) || c.findingSince(before) != nothingResponds {
			return
		}
		ended = c.startProbe(l)
	}
	select {
	case <-ended:
	case <-time.After(c.hedges.delay(c.lifetime, silenceThreshold)): // longer if responses are usually slow
	}
}

// replaceable returns a failing link for which a new connection is worth a try, or nil.
func (c *conns) replaceable() *link {
	links := c.shuffledLinks(func(l *link) bool { return l.failing && !c.awaitsHandshakeLocked(l.addr) })
	if len(links) == 0 {
		return nil
	}
	return links[0]
}

// awaitsHandshakeLocked reports whether the node at addr has accepted a connection, but not completed the handshake. A
// second would only add to its backlog. But the client's only way to the cluster may lead to another node next time.
func (c *conns) awaitsHandshakeLocked(addr string) bool {
	if len(c.endpoints) == 1 && !c.members.isOwnAddress(addr) {
		return false
	}
	for l := range c.links {
		if l.addr == addr && l.channel.hasSocket() && l.isDialing() {
			return true
		}
	}
	return false
}

// shuffledLinks returns the links for short calls that are not broken, and that selectLocked accepts.
func (c *conns) shuffledLinks(selectLocked func(*link) bool) (links []*link) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, current := range c.current {
		if l := current[0]; l.state() != linkBroken && selectLocked(l) {
			links = append(links, l)
		}
	}
	rand.Shuffle(len(links), func(i, j int) { links[i], links[j] = links[j], links[i] })
	return links
}

// tryReplacing opens a new connection to the address of old. If that works, it replaces old, unless old has turned
// out to work as well.
func (c *conns) tryReplacing(old *link, before traffic) {
	trial, err := c.dialTrial(old.addr)
	if err != nil {
		return
	}
	<-c.startProbe(trial)

	c.mu.Lock()
	defer c.mu.Unlock()
	silent := !before.heardOn(old)
	mayBeStuck := old.failing && !c.members.isOwnAddress(old.addr)
	if c.closed || old.retired || !trial.isEstablished() || !(silent || mayBeStuck) {
		c.retireLocked(trial)
		return
	}
	c.dropSilentLocked(before)
	trial.failing = true // until it has reached the leader
	c.replaceLocked(0, trial)
	c.leader.addr = trial.addr
}

func (c *conns) dialTrial(addr string) (*link, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	l, err := c.newLinkLocked(addr)
	if err == nil {
		l.dial()
	}
	return l, err
}

// dropSilentLocked is called when a new connection works. If an older one still has no response to its health check,
// it gives up on all that have received nothing since before: a firewall that has dropped one has usually dropped all.
// Their polls and watches fail, and resume on their own.
func (c *conns) dropSilentLocked(before traffic) {
	var silent []*link
	for l := range before {
		if l.isEstablished() && !before.heardOn(l) {
			silent = append(silent, l)
		}
	}
	if !slices.ContainsFunc(silent, func(l *link) bool { return l.probing }) {
		return
	}
	for _, l := range silent {
		l.dropped = true
		c.retireLocked(l)
	}
}
