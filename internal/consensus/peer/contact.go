package peer

import (
	"context"
	"net"
	"sync"
	"time"

	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// This file keeps the other members informed about this node, so that they can detect a rollback: a start on an older
// copy of its data directory. For example:
//
//  1. This node reports its "progress": it has applied the log up to index 500. The members remember that.
//  2. Its disk is restored from a copy that was taken at index 300, and the node starts again.
//  3. The members' responses show that it had reached 500, so the node stops: see rollback.go.
//
// A report is an exchange of handshakes, which also carry the node's address. The port acts on every handshake as it
// verifies it, and keeps the latest one of each member in p.peers.

// contactInterval is how often a node stores its progress and reports it to the members. They take up to
// another interval to store the report, so a rollback by less than about two intervals can go undetected.
const contactInterval = time.Second

// Contact exchanges handshakes with all members, any of which may know that this node was rolled back or
// removed. Call it after [Port.Serve] and before the node votes. It fails if the node must not run (see
// [Identity.Usable]), or if ctx ends while one of its [Identity.Witnesses] is left, for which it waits without a limit.
//
// Otherwise it waits up to the handshake timeout for a quorum, and then only briefly for the rest. If a later
// response reveals a rollback or removal, the node is still stopped, through [PortConfig].Expelled.
//
// Until the port is closed, it then contacts members in the background to report this start, a new address or
// new progress.
func (p *Port) Contact(ctx context.Context) error {
	c := &contacts{
		port:        p,
		members:     map[string]*memberContact{},
		discovering: map[string]bool{},
	}
	c.startExchanges(p.ctx)
	c.await(ctx)
	p.wg.Go(c.loop)
	if err := p.awaitWitnesses(ctx); err != nil {
		return err
	}

	p.mayVoteMu.Lock()
	defer p.mayVoteMu.Unlock()
	err := p.cfg.Identity.Usable()
	p.mayVote = err == nil
	return err
}

// contactGrace is how long a starting node waits for the remaining members once a quorum has responded.
// The cluster may need this node's vote meanwhile, so the default, 500 ms, is about one failover.
func (p *Port) contactGrace() time.Duration { return p.cfg.Timeout / 10 }

// reachedQuorum reports whether this node and the members that it has authenticated include a majority
// of the voters. Either side may have dialed.
func (p *Port) reachedQuorum() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	voters, reached := 0, 0
	for _, m := range p.members.Members {
		if m.Learner {
			continue
		}
		voters++
		if _, ok := p.peers[p.members.ServerID(m.ID, m.Incarnation)]; ok || m.ID == p.cfg.Identity.ID {
			reached++
		}
	}
	return reached > voters/2
}

// Committed returns the highest index that another member has reported as committed.
func (p *Port) Committed() (committed uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, h := range p.peers {
		committed = max(committed, h.Committed)
	}
	return committed
}

// contacts is the state of the handshake exchanges with the members. There are two kinds:
//
//   - A report goes to a member's usual address, to tell it this node's progress and address.
//   - A discovery tries another address, at which a member that no report has reached may be now.
//
// Each exchange has its own goroutine, so an unreachable member does not delay the others.
type contacts struct {
	port *Port
	wg   sync.WaitGroup

	mu          sync.Mutex
	members     map[string]*memberContact // by raft ID
	discovering map[string]bool           // the addresses at which this node is looking for a member right now
	exchanges   int                       // how many reports and discoveries are running
}

// memberContact is the state of the reports to one member. contacts.mu guards it.
type memberContact struct {
	reporting bool     // a report is running
	reached   bool     // the latest report has succeeded
	progress  uint64   // the progress that the last successful report has told the member
	conn      net.Conn // the latest report's connection, kept for the next report; nil once it is closed
}

func (m *memberContact) knows(progress uint64) bool { return m.reached && m.progress == progress }

// await returns when all exchanges have ended, contactGrace after a quorum has responded, or when ctx ends.
// Meanwhile it retries, because a member that starts later may not know this node's address.
func (c *contacts) await(ctx context.Context) {
	// The timeout limits only the retries: a response that has arrived may reveal a rollback, and must be verified.
	// For the same reason, the retries are not canceled when the wait ends.
	deadline := time.Now().Add(c.port.handshakeTimeout())
	retries, cancel := context.WithDeadline(c.port.ctx, deadline)
	context.AfterFunc(retries, cancel)
	retry := time.NewTicker(contactInterval)
	defer retry.Stop()
	var grace <-chan time.Time
	for !c.idle() {
		if grace == nil && c.port.reachedQuorum() {
			grace = time.After(c.port.contactGrace())
		}
		select {
		case <-c.port.contacted: // a member was verified, or an exchange has ended
		case <-retry.C:
			if time.Until(deadline) > contactInterval/2 { // with less time, even a healthy member may time out
				c.startExchanges(retries)
			}
		case <-grace:
			return
		case <-ctx.Done():
			return
		}
	}
}

func (c *contacts) idle() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.exchanges == 0
}

// loop stores this node's progress and reports it, every contactInterval until the port is closed.
func (c *contacts) loop() {
	p := c.port
	defer c.close()

	for p.ctx.Err() == nil {
		select {
		case <-p.ctx.Done(): // one last checkpoint, which also stores what the members have reported
		case <-time.After(contactInterval):
		}
		if err := p.cfg.Identity.checkpoint(p.applied()); err != nil {
			p.warnOnce(p.cfg.PeerAddr, "failed to persist progress for rollback detection: "+err.Error())
		}
		if p.ctx.Err() == nil {
			c.startExchanges(p.ctx)
		}
	}
}

// close waits for the running exchanges, and closes all connections.
func (c *contacts) close() {
	c.wg.Wait()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closeIdleLocked()
}

// startExchanges starts an exchange with each member that lacks this node's latest progress or address. It
// also looks for unreachable members at other addresses.
func (c *contacts) startExchanges(ctx context.Context) {
	p := c.port
	members := p.membership()
	progress := p.cfg.Identity.progress()
	own, _ := members.Members.Member(p.cfg.Identity.ID)
	repeat := p.mustRepeatReports(members, progress)
	c.mu.Lock()
	defer c.mu.Unlock()

	for _, m := range members.Members {
		if m.ID == own.ID {
			continue
		}
		id := members.ServerID(m.ID, m.Incarnation)
		if c.members[id] == nil {
			c.members[id] = &memberContact{}
		}
		if repeat || !c.members[id].knows(progress) {
			c.startReportLocked(ctx, id, progress)
		}
		if !c.members[id].reached {
			c.startDiscoveryLocked(ctx, id)
		}
	}
	c.closeIdleLocked() // those of the members that needed no report this time
}

// mustRepeatReports reports whether this node has to contact even the members that know its progress.
func (p *Port) mustRepeatReports(members Membership, progress uint64) bool {
	own, _ := members.Members.Member(p.cfg.Identity.ID)
	// The membership still lists this node's previous address.
	moved := p.cfg.PeerAddr != "" && own.Addr != p.cfg.PeerAddr

	// A node can know a membership from log entry 100 while it has applied only 80. If it is removed before it catches
	// up, it gets no more entries, and can learn of the removal only from a handshake.
	behind := progress < members.Index
	return moved || behind
}

// closeIdleLocked closes the connections that no report is using.
func (c *contacts) closeIdleLocked() {
	for _, m := range c.members {
		if m.conn != nil && !m.reporting {
			_ = m.conn.Close()
			m.conn = nil
		}
	}
}

// startReportLocked reports progress to member id in the background, unless a report is running already.
func (c *contacts) startReportLocked(ctx context.Context, id string, progress uint64) {
	m := c.members[id]
	if m.reporting {
		return
	}
	m.reporting = true
	c.exchanges++
	c.wg.Go(func() {
		c.reportProgress(ctx, id, progress)
		c.mu.Lock()
		defer c.mu.Unlock()
		m.reporting = false
		c.exchangeEndedLocked()
	})
}

// startDiscoveryLocked looks for member id at other addresses, in the background.
func (c *contacts) startDiscoveryLocked(ctx context.Context, id string) {
	for _, addr := range c.port.otherAddrs(id) {
		if c.discovering[addr] {
			continue
		}
		c.discovering[addr] = true
		c.exchanges++
		c.wg.Go(func() {
			c.port.discover(ctx, addr)
			c.mu.Lock()
			defer c.mu.Unlock()
			delete(c.discovering, addr)
			c.exchangeEndedLocked()
		})
	}
}

func (c *contacts) exchangeEndedLocked() {
	c.exchanges--
	wakeup.Signal(c.port.contacted)
}

// reportProgress reports progress to member id, and records whether that has succeeded.
func (c *contacts) reportProgress(ctx context.Context, id string, progress uint64) {
	ctx, cancel := context.WithTimeout(ctx, c.port.handshakeTimeout())
	defer cancel()
	conn, err := c.exchangeWith(ctx, id)
	c.mu.Lock()
	defer c.mu.Unlock()
	m := c.members[id]
	if err != nil {
		m.reached = false
		m.conn = nil
		return
	}
	m.reached = true
	m.progress = progress
	m.conn = conn
}

// exchangeWith exchanges handshakes with a member, on the previous connection if that still works.
func (c *contacts) exchangeWith(ctx context.Context, id string) (net.Conn, error) {
	c.mu.Lock()
	p := c.port
	conn := c.members[id].conn
	c.mu.Unlock()
	if conn != nil {
		response, err := p.exchange(ctx, conn, p.newHandshake(PurposeProbe))
		if err == nil {
			err = p.acceptUnlessReplaced(id, response)
		}
		if err == nil && response.Rejection == "" {
			return conn, nil
		}
		_ = conn.Close()
	}
	conn, _, err := p.dial(ctx, id, PurposeProbe)
	return conn, err
}

// discover exchanges handshakes with whichever node is at addr. If that is a member, both learn each
// other's address.
func (p *Port) discover(ctx context.Context, addr string) {
	if response, err := p.handshakeAt(ctx, addr, PurposeProbe); err == nil {
		_ = p.acceptUnlessDuplicate(response) // ignore nodes that are not members
	}
}

// applied returns the index of the last entry that this node has applied.
func (p *Port) applied() uint64 {
	if p.cfg.Applied == nil {
		return 0
	}
	return p.cfg.Applied()
}
