package raftnet

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/internal/consensus/peer"
	"github.com/leasenode/leasenode/lease"
)

// memberChange is a change in progress, with the committed configuration at its start.
type memberChange struct {
	lease.MemberChange
	node    *Node
	servers []raft.Server
	index   uint64 // of that configuration
	// current is the member of that name, nil if there is none.
	current *raft.Server
}

func (n *Node) memberChange(c lease.MemberChange) *memberChange {
	index, configuration := n.committed.get()
	m := &memberChange{MemberChange: c, node: n, servers: configuration.Servers, index: index}
	if i := slices.IndexFunc(m.servers, func(s raft.Server) bool { return peer.NodeName(string(s.ID)) == c.ID }); i >= 0 {
		m.current = &m.servers[i]
	}
	return m
}

// alreadyDone acknowledges a change that needs no entry, once the configuration is proven current.
// This node may have been deposed, or its log may hold an opposite change whose caller timed out. A
// tick commits only on the leader, and after any such change.
func (m *memberChange) alreadyDone(ctx context.Context) error {
	if err := m.node.Tick(ctx); err != nil {
		// Not wrapped: even if the outcome of the tick is unknown, this request has changed nothing.
		return fmt.Errorf("%w: cannot confirm the members: %v", lease.ErrUnavailable, err)
	}
	if index, _ := m.node.committed.get(); index != m.index {
		return fmt.Errorf("the members have just changed: %w", lease.ErrUnavailable)
	}
	return nil
}

func (m *memberChange) reject(format string, args ...any) error {
	return &lease.MemberError{Change: m.MemberChange, Problem: fmt.Sprintf(format, args...)}
}

// notYet is refuse for a problem that may pass without the operator.
func (m *memberChange) notYet(format string, args ...any) error {
	return &lease.MemberError{Change: m.MemberChange, Problem: fmt.Sprintf(format, args...), Transient: true}
}

func (m *memberChange) notAMember() error {
	var names []string
	for _, s := range m.servers {
		names = append(names, peer.NodeName(string(s.ID)))
	}
	slices.Sort(names)
	return m.reject("it is not a member; the members are %s", strings.Join(names, ", "))
}

// candidate returns the pending node of that name, nil if there is none.
func (m *memberChange) candidate() (*peer.PendingNode, error) {
	var found *peer.PendingNode
	for _, p := range m.node.cfg.Members.Pending() {
		if p.ID != m.ID {
			continue
		}
		if found != nil {
			return nil, m.reject("two nodes of that name ask to join, at %s and %s: stop one of them", found.PeerAddr, p.PeerAddr)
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
		return m.reject("the cluster has a member of that name with another data directory: replace it (leasenode member replace %s), or start the new node under another name", m.ID)
	case m.current != nil:
		return m.alreadyDone(ctx)
	case candidate == nil:
		return m.reject("no node of that name asks to join: start it with --id %s --join and the peer address of a member", m.ID)
	}
	return m.addLearner(ctx, candidate)
}

func (m *memberChange) addLearner(ctx context.Context, p *peer.PendingNode) error {
	if len(m.servers) >= maxMembers {
		return m.reject("the cluster has %d members, and can have no more", len(m.servers))
	}
	if err := m.canJoin(ctx, p); err != nil {
		return err
	}
	id := m.node.cfg.Members.ServerID(p.ID, p.Incarnation)
	return m.node.changeConfiguration(ctx, func(before uint64, _ []raft.Server) raft.IndexFuture {
		return m.node.raft.AddNonvoter(raft.ServerID(id), raft.ServerAddress(p.PeerAddr), before, m.node.roundTimeout())
	})
}

// canJoin returns an error if p could not work as a member.
func (m *memberChange) canJoin(ctx context.Context, p *peer.PendingNode) error {
	for _, s := range m.servers {
		if string(s.Address) == p.PeerAddr && peer.NodeName(string(s.ID)) != m.ID {
			return m.reject("its --peer-addr, %s, is that of member %s", p.PeerAddr, peer.NodeName(string(s.ID)))
		}
	}
	if settings, _ := m.node.cfg.FSM.Settings(); p.EntryVersion < settings.EntryVersion {
		return m.reject("it supports log entries up to version %d, and the cluster writes version %d: update its program, or start it without --hold-version", p.EntryVersion, settings.EntryVersion)
	}
	if incarnation, err := m.node.cfg.Members.Identify(ctx, *p); err != nil || incarnation != p.Incarnation {
		return m.reject("the leader, %s, does not reach it at its --peer-addr, %s (%v): correct the address or the network", peer.NodeName(m.node.cfg.ID), p.PeerAddr, reachProblem(err))
	}
	return nil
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
		return m.alreadyDone(ctx)
	}
	alive := m.node.responding(ctx, m.current.ID)
	matched, last := m.node.matched(m.current.ID), m.node.raft.LastIndex()
	added, _ := m.node.committed.get()
	switch {
	case len(alive) == 0:
		return m.notYet("it does not answer the leader: start it, or look at its log")
	case matched < added:
		return m.notYet("its log does not have the entry that added it yet")
	case last-min(last, matched) > m.node.cfg.Tuning.PromotionLag:
		return m.notYet("it is %d entries behind, and may be %d: wait until it has caught up", last-min(last, matched), m.node.cfg.Tuning.PromotionLag)
	}
	if storing, err := m.node.storing(ctx, m.current.ID); err != nil {
		return err
	} else if len(storing) == 0 {
		return m.notYet("it does not store new entries: check its disk")
	}
	return m.node.changeConfiguration(ctx, func(before uint64, _ []raft.Server) raft.IndexFuture {
		return m.node.raft.AddVoter(m.current.ID, m.current.Address, before, m.node.roundTimeout())
	})
}

func (m *memberChange) demote(ctx context.Context) error {
	switch {
	case m.current == nil:
		return m.notAMember()
	case m.current.Suffrage != raft.Voter:
		return m.alreadyDone(ctx)
	}
	if err := m.canLoseVote(ctx); err != nil {
		return err
	}
	return m.node.changeConfiguration(ctx, func(before uint64, _ []raft.Server) raft.IndexFuture {
		return m.node.raft.DemoteVoter(m.current.ID, before, m.node.roundTimeout())
	})
}

func (m *memberChange) remove(ctx context.Context) error {
	if m.current == nil {
		return m.alreadyDone(ctx)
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
		return m.node.raft.RemoveServer(m.current.ID, before, m.node.roundTimeout())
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
		return m.reject("it is the last voter")
	}
	alive, err := m.node.storing(ctx, left...)
	switch {
	case err != nil:
		return err
	case len(alive) <= len(left)/2:
		return m.reject("of the %d voters that would be left only %d can store new entries (%s), which is no majority: start the others first, or check their disks", len(left), len(alive), strings.Join(alive, ", "))
	case string(m.current.ID) != m.node.cfg.ID:
		return nil
	}
	if err := m.node.transferTo(ctx, m.node.bestFollower()); err != nil {
		return fmt.Errorf("node %q has to give up the leadership first: %w: %w", m.ID, err, lease.ErrUnavailable)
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
		return m.alreadyDone(ctx)
	case candidate == nil:
		return m.reject("no other node of that name asks to join: start it with an empty data directory and --join")
	case alive:
		return m.reject("the member still answers: stop it first, or remove it (leasenode member remove %s)", m.ID)
	}
	if err := m.canJoin(ctx, candidate); err != nil { // first: a removal cannot be undone
		return err
	}
	if err := m.removeCurrent(ctx); err != nil {
		return err
	}
	if err := m.node.memberChange(m.MemberChange).addLearner(ctx, candidate); err != nil {
		// Not wrapped: err may say that nothing was changed.
		return fmt.Errorf("%w: the lost node was removed; adding the new one: %v", lease.ErrOutcomeUnknown, err)
	}
	return nil
}

func (m *memberChange) transfer(ctx context.Context) error {
	switch {
	case m.current == nil:
		return m.notAMember()
	case m.current.Suffrage != raft.Voter:
		return m.reject("it is a learner: promote it first")
	case string(m.current.ID) == m.node.cfg.ID:
		return m.alreadyDone(ctx)
	}
	if storing, err := m.node.storing(ctx, m.current.ID); err != nil {
		return err
	} else if len(storing) == 0 {
		return m.reject("it does not answer the leader, or does not store new entries")
	}
	switch err := m.node.transferTo(ctx, m.current.ID); {
	case err == nil:
		return nil
	case errors.Is(err, errMayBeElected):
		return fmt.Errorf("%w: %w", err, lease.ErrOutcomeUnknown)
	default:
		return fmt.Errorf("%w: %w", err, lease.ErrUnavailable)
	}
}
