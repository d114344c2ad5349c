package peer

import "github.com/leasenode/leasenode/internal/base/wakeup"

// This file maintains the membership by which the port accepts other nodes, and stops this node if it must not run.

// membership returns the membership by which this node accepts others. It is empty until
// [Port.Serve] is called.
func (p *Port) membership() Membership {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.members
}

// adopt stores a membership received from a member if it is newer and belongs to this cluster.
// Nodes send only committed memberships.
func (p *Port) adopt(m *Membership) error {
	if !p.membership().precedes(m) {
		return nil
	}
	if own := p.cfg.Identity; !m.Has(own.ID, own.Incarnation) {
		// m says that this node was removed. Stop, but do not store m, which would make the data directory unusable for
		// good. The sender could be wrong, if it runs on a copy of its own directory. So a removal is stored only when
		// it arrives through this node's own log.
		return p.halt(&RemovedError{ID: own.ID, ClusterID: m.ClusterID(), Index: m.Index})
	}
	return p.SetMembership(*m)
}

// SetMembership makes the port verify nodes by m, a committed membership, if it is newer than the
// current one. m is stored durably before it is used or sent to others. Connections of nodes that
// are no longer members are closed. If this node is no longer a member, [PortConfig.Expelled] is
// called.
func (p *Port) SetMembership(m Membership) error {
	if err := p.cfg.Identity.update(m); err != nil {
		return err
	}
	p.mu.Lock()
	if m.Index <= p.members.Index {
		p.mu.Unlock()
		return nil
	}

	p.members = m
	for id := range p.peers {
		if _, ok := m.byServerID(id); !ok {
			delete(p.peers, id)
		}
	}
	p.mu.Unlock()

	p.closeConnections(func(id string) bool {
		_, ok := m.byServerID(id)
		return !ok
	})
	if err := p.cfg.Identity.Usable(); err != nil {
		p.notifyExpelled(err)
	}
	return nil
}

// closeConnections closes the connections from the nodes whose raft ID matches.
func (p *Port) closeConnections(matches func(id string) bool) {
	for _, l := range p.listeners {
		l.closeWhere(matches)
	}
}

// halt stops this process because a peer has reported that it must not run, and returns cause. It leaves the
// identity file alone, because the report may be wrong: the peer itself may be running on a copy of a data directory.
// The next start asks the members again.
func (p *Port) halt(cause error) error {
	identity := p.cfg.Identity
	identity.mu.Lock()
	identity.halted = cause // keeps peers from reconnecting
	identity.mu.Unlock()
	p.closeConnections(func(string) bool { return true })
	wakeup.Signal(p.contacted) // Port.Contact may be waiting for a witness
	p.notifyExpelled(cause)
	return cause
}

func (p *Port) notifyExpelled(cause error) {
	if p.cfg.Expelled != nil {
		p.cfg.Expelled(cause)
	}
}
