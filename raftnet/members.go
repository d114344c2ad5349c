package raftnet

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/raftnet/peer"
)

// Directory has what a node knows about the members in addition to raft's configuration.
// [peer.Port] implements it. All methods are safe for concurrent use.
type Directory interface {
	// SetConfiguration durably stores the committed configuration, of the entry at index.
	SetConfiguration(index uint64, configuration raft.Configuration) error
	// ServerID returns the raft id of the node of that name with that data directory.
	ServerID(name, incarnation string) string
	// Pending returns the nodes that ask to become members.
	Pending() []peer.PendingNode
	// Identify returns the incarnation of the node that answers at the peer address of n.
	Identify(ctx context.Context, n peer.PendingNode) (incarnation string, err error)
	// Moved returns the new peer addresses of the members whose address has changed since the
	// committed configuration, by raft id.
	Moved() map[string]string
	// EntryVersion returns the highest version of log entries that all members support, 0 if
	// that of a member is not known.
	EntryVersion() uint64
	// Outdated returns the names of the members that do not support that version of log entries.
	Outdated(version uint64) []string
}

const (
	// directoryInterval is how often a failed SetConfiguration is retried, and addresses are
	// compared.
	directoryInterval = time.Second
	// maxPromotionLag is how many entries a learner may lag behind the leader to get a vote.
	maxPromotionLag = 1000
	// maxMembers bounds the members, learners included: the leader replicates to each.
	maxMembers = 15
)

// membersLoop stores each committed configuration in the directory. While this node is the
// leader, it also updates the addresses of members and the version of entries.
func (n *Node) membersLoop() {
	ticker := time.NewTicker(directoryInterval)
	defer ticker.Stop()
	stored := uint64(0)
	var version versionSince
	for {
		select {
		case <-n.ctx.Done():
			return
		case <-n.committed.changed:
		case <-ticker.C:
		}
		if index, configuration := n.committed.get(); index > stored {
			if err := n.cfg.Members.SetConfiguration(index, configuration); err != nil {
				n.cfg.Logger.Error("cannot write the members of the cluster; retrying", "error", err)
				continue
			}
			stored = index
		}
		if n.Leads() {
			n.updateAddresses()
			version = n.updateEntryVersion(version)
		}
	}
}

// updateAddresses puts the new addresses of members that have moved into the configuration.
func (n *Node) updateAddresses() {
	for id, addr := range n.cfg.Members.Moved() {
		ctx, cancel := context.WithTimeout(n.ctx, enqueueTimeout)
		err := n.changeConfiguration(ctx, func(before uint64, servers []raft.Server) raft.IndexFuture {
			i := slices.IndexFunc(servers, func(s raft.Server) bool { return string(s.ID) == id })
			switch {
			case i < 0:
				return nil
			case servers[i].Suffrage == raft.Voter:
				return n.raft.AddVoter(raft.ServerID(id), raft.ServerAddress(addr), before, enqueueTimeout)
			default:
				return n.raft.AddNonvoter(raft.ServerID(id), raft.ServerAddress(addr), before, enqueueTimeout)
			}
		})
		cancel()
		if err != nil {
			n.cfg.Logger.Warn("cannot change the address of a member; retrying", "node", peer.NodeName(id), "peer_addr", addr, "error", err)
			continue
		}
		n.cfg.Logger.Info("a member has moved", "node", peer.NodeName(id), "peer_addr", addr)
	}
}

// changeConfiguration makes one change to the committed configuration, and waits for it.
// change gets the index of that configuration for raft's prevIndex: raft then refuses the
// change if another one came first. If change returns nil, there is nothing to do.
func (n *Node) changeConfiguration(ctx context.Context, change func(before uint64, servers []raft.Server) raft.IndexFuture) error {
	before, configuration := n.committed.get()
	future := change(before, configuration.Servers)
	if future == nil {
		return nil
	}
	err := n.await(ctx, future)
	switch {
	case err == nil:
		return nil
	case errors.Is(err, raft.ErrNotLeader) || errors.Is(err, raft.ErrLeadershipLost):
		return fmt.Errorf("the leader has changed: %w (%w)", lease.ErrUnavailable, err)
	case errors.Is(err, raft.ErrEnqueueTimeout) || strings.Contains(err.Error(), "configuration changed since"): // raft has no error of its own for it
		return fmt.Errorf("another change of the members is in progress: %w (%w)", lease.ErrUnavailable, err)
	default:
		return fmt.Errorf("%w (%w)", lease.ErrOutcomeUnknown, err)
	}
}

// ChangeMember changes the members, if this node is the leader, and returns when the change is
// committed. It is idempotent. It returns [lease.ErrUnavailable] if a retry may succeed, for
// example after this node has stepped down in order to be removed, and a [*lease.MemberError]
// if the operator has to do something first.
func (n *Node) ChangeMember(ctx context.Context, c lease.MemberChange) error {
	if !n.Leads() {
		return n.notLeader()
	}
	select {
	case n.changing <- struct{}{}:
		defer func() { <-n.changing }()
	case <-ctx.Done():
		return fmt.Errorf("another change of the members is in progress: %w (%w)", lease.ErrUnavailable, context.Cause(ctx))
	}
	m := n.memberChange(c)
	switch c.Action {
	case lease.MemberAdd:
		return m.add(ctx)
	case lease.MemberPromote:
		return m.promote(ctx)
	case lease.MemberDemote:
		return m.demote(ctx)
	case lease.MemberRemove:
		return m.remove(ctx)
	case lease.MemberReplace:
		return m.replace(ctx)
	default:
		return m.transfer(ctx)
	}
}

// memberChange is a change in progress, with the committed configuration at its start.
type memberChange struct {
	lease.MemberChange
	node    *Node
	servers []raft.Server
	// current is the member of that name, nil if there is none.
	current *raft.Server
}

func (n *Node) memberChange(c lease.MemberChange) *memberChange {
	_, configuration := n.committed.get()
	m := &memberChange{MemberChange: c, node: n, servers: configuration.Servers}
	if i := slices.IndexFunc(m.servers, func(s raft.Server) bool { return peer.NodeName(string(s.ID)) == c.ID }); i >= 0 {
		m.current = &m.servers[i]
	}
	return m
}

func (m *memberChange) refuse(format string, args ...any) error {
	return &lease.MemberError{Change: m.MemberChange, Problem: fmt.Sprintf(format, args...)}
}

// notYet is refuse for a problem that may pass without the operator.
func (m *memberChange) notYet(format string, args ...any) error {
	return &lease.MemberError{Change: m.MemberChange, Problem: fmt.Sprintf(format, args...), Passing: true}
}

func (m *memberChange) notAMember() error {
	var names []string
	for _, s := range m.servers {
		names = append(names, peer.NodeName(string(s.ID)))
	}
	slices.Sort(names)
	return m.refuse("it is not a member; the members are %s", strings.Join(names, ", "))
}

// candidate returns the pending node of that name, nil if there is none.
func (m *memberChange) candidate() (*peer.PendingNode, error) {
	var found *peer.PendingNode
	for _, p := range m.node.cfg.Members.Pending() {
		if p.ID != m.ID {
			continue
		}
		if found != nil {
			return nil, m.refuse("two nodes of that name ask to join, at %s and %s: stop one of them", found.PeerAddr, p.PeerAddr)
		}
		found = &p
	}
	return found, nil
}

func (m *memberChange) add(ctx context.Context) error {
	candidate, err := m.candidate()
	switch {
	case err != nil:
		return err
	case m.current != nil && candidate != nil:
		return m.refuse("the cluster has a member of that name with another data directory: replace it (leasenode member replace %s), or start the new node under another name", m.ID)
	case m.current != nil:
		return nil
	case candidate == nil:
		return m.refuse("no node of that name asks to join: start it with --id %s --join and the peer address of a member", m.ID)
	}
	return m.addLearner(ctx, candidate)
}

func (m *memberChange) addLearner(ctx context.Context, p *peer.PendingNode) error {
	id := m.node.cfg.Members.ServerID(p.ID, p.Incarnation)
	for _, s := range m.servers {
		if string(s.Address) == p.PeerAddr && peer.NodeName(string(s.ID)) != m.ID {
			return m.refuse("its --peer-addr, %s, is that of member %s", p.PeerAddr, peer.NodeName(string(s.ID)))
		}
	}
	if len(m.servers) >= maxMembers {
		return m.refuse("the cluster has %d members, and can have no more", len(m.servers))
	}
	if incarnation, err := m.node.cfg.Members.Identify(ctx, *p); err != nil || incarnation != p.Incarnation {
		return m.refuse("the leader, %s, does not reach it at its --peer-addr, %s (%v): correct the address or the network", peer.NodeName(m.node.cfg.ID), p.PeerAddr, reachProblem(err))
	}
	return m.node.changeConfiguration(ctx, func(before uint64, _ []raft.Server) raft.IndexFuture {
		return m.node.raft.AddNonvoter(raft.ServerID(id), raft.ServerAddress(p.PeerAddr), before, enqueueTimeout)
	})
}

func reachProblem(err error) error {
	if err == nil {
		return errors.New("another node answers there")
	}
	return err
}

func (m *memberChange) promote(ctx context.Context) error {
	switch {
	case m.current == nil:
		return m.notAMember()
	case m.current.Suffrage == raft.Voter:
		return nil
	}
	alive := m.node.responding(ctx, m.current.ID)
	matched, last := m.node.matched(m.current.ID), m.node.raft.LastIndex()
	added, _ := m.node.committed.get()
	switch {
	case len(alive) == 0:
		return m.notYet("it does not answer the leader: start it, or look at its log")
	case matched < added:
		return m.notYet("its log does not have the entry that added it yet")
	case last-min(last, matched) > maxPromotionLag:
		return m.notYet("it is %d entries behind, and may be %d: wait until it has caught up", last-min(last, matched), maxPromotionLag)
	}
	return m.node.changeConfiguration(ctx, func(before uint64, _ []raft.Server) raft.IndexFuture {
		return m.node.raft.AddVoter(m.current.ID, m.current.Address, before, enqueueTimeout)
	})
}

func (m *memberChange) demote(ctx context.Context) error {
	switch {
	case m.current == nil:
		return m.notAMember()
	case m.current.Suffrage != raft.Voter:
		return nil
	}
	if err := m.canLoseVote(ctx); err != nil {
		return err
	}
	return m.node.changeConfiguration(ctx, func(before uint64, _ []raft.Server) raft.IndexFuture {
		return m.node.raft.DemoteVoter(m.current.ID, before, enqueueTimeout)
	})
}

func (m *memberChange) remove(ctx context.Context) error {
	if m.current == nil {
		return nil
	}
	return m.removeCurrent(ctx)
}

func (m *memberChange) removeCurrent(ctx context.Context) error {
	if m.current.Suffrage == raft.Voter {
		if err := m.canLoseVote(ctx); err != nil {
			return err
		}
	}
	return m.node.changeConfiguration(ctx, func(before uint64, _ []raft.Server) raft.IndexFuture {
		return m.node.raft.RemoveServer(m.current.ID, before, enqueueTimeout)
	})
}

// canLoseVote returns an error if the member must not lose its vote now. If the member is this
// node, it first transfers the leadership, and returns an error too: the new leader has to make
// the change.
func (m *memberChange) canLoseVote(ctx context.Context) error {
	var left []raft.ServerID
	for _, s := range m.servers {
		if s.Suffrage == raft.Voter && s.ID != m.current.ID {
			left = append(left, s.ID)
		}
	}
	if len(left) == 0 {
		return m.refuse("it is the last voter")
	}
	alive := m.node.responding(ctx, left...)
	switch {
	case len(alive) <= len(left)/2:
		return m.refuse("of the %d voters that would be left only %d answer (%s), which is no majority: start the others first", len(left), len(alive), strings.Join(alive, ", "))
	case string(m.current.ID) != m.node.cfg.ID:
		return nil
	}
	if err := m.node.transferTo(ctx, m.node.bestFollower()); err != nil {
		return err
	}
	return fmt.Errorf("node %q has given up the leadership first: %w", m.ID, lease.ErrUnavailable)
}

func (m *memberChange) replace(ctx context.Context) error {
	candidate, err := m.candidate()
	switch {
	case err != nil:
		return err
	case m.current == nil && candidate == nil:
		return m.notAMember()
	case m.current == nil: // removed by an earlier attempt
		return m.addLearner(ctx, candidate)
	}
	alive := len(m.node.responding(ctx, m.current.ID)) > 0
	switch {
	case candidate == nil && alive:
		return nil // done by an earlier attempt
	case candidate == nil:
		return m.refuse("no other node of that name asks to join: start it with an empty data directory and --join")
	case alive:
		return m.refuse("the member still answers: stop it first, or remove it (leasenode member remove %s)", m.ID)
	}
	if err := m.removeCurrent(ctx); err != nil {
		return err
	}
	return m.node.memberChange(m.MemberChange).addLearner(ctx, candidate)
}

func (m *memberChange) transfer(ctx context.Context) error {
	switch {
	case m.current == nil:
		return m.notAMember()
	case m.current.Suffrage != raft.Voter:
		return m.refuse("it is a learner: promote it first")
	case string(m.current.ID) == m.node.cfg.ID:
		return nil
	}
	if len(m.node.responding(ctx, m.current.ID)) == 0 {
		return m.refuse("it does not answer the leader")
	}
	return m.node.transferTo(ctx, m.current.ID)
}

// matched returns the index up to which a member's log is known to equal this leader's.
func (n *Node) matched(id raft.ServerID) uint64 { return n.acks.matched(id, n.raft.CurrentTerm()) }

// responding returns the names of the given members that answer a request sent after the
// call; this node always does. It waits up to an election timeout for the others: an earlier
// response does not show that a member is alive now.
func (n *Node) responding(ctx context.Context, ids ...raft.ServerID) []string {
	ctx, cancel := context.WithTimeout(ctx, n.cfg.Tuning.Heartbeat)
	defer cancel()
	barrier := readBarrier{term: n.raft.CurrentTerm(), after: n.acks.sent.Load()}
	var names []string
	n.pollUntil(ctx, transferPoll, func() bool {
		names = nil
		for _, id := range ids {
			if string(id) == n.cfg.ID || n.acks.answeredIn(barrier, id) {
				names = append(names, peer.NodeName(string(id)))
			}
		}
		return len(names) == len(ids)
	})
	return names
}

// bestFollower returns the other voter whose log is the most complete, "" if there is none.
func (n *Node) bestFollower() raft.ServerID {
	var best raft.ServerID
	highest := uint64(0)
	for _, id := range n.voters() {
		if matched := n.matched(id); string(id) != n.cfg.ID && matched >= highest {
			best, highest = id, matched
		}
	}
	return best
}
