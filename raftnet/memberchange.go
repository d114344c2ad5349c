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

// memberChange is one call of [Node.ChangeMember], with the configuration that was committed at its start.
// Each action has a method, which checks that the change is safe before it passes it to raft.
//
// A new node first announces itself to the members, and is then "pending". add() makes it a learner, which receives
// the log but has no vote, and promote() makes it a voter.
//
// The operator refers to a node by its name, m.ID. Raft's ID also depends on the node's "incarnation", which
// identifies its data directory. So a member and its replacement have one name, but two raft IDs.
//
// Two methods of [membership] test other members: responding() returns those that respond to the leader now, and
// storing() returns those that can also store a new entry.
type memberChange struct {
	lease.MemberChange
	*membership
	servers []raft.Server
	index   uint64 // of that configuration
	// target is the member of that name, or nil if there is none.
	target *raft.Server
}

// newChange reads the committed configuration, and looks up the member that c names.
func (ms *membership) newChange(c lease.MemberChange) *memberChange {
	index, configuration := ms.raft.Committed.Get()
	m := &memberChange{MemberChange: c, membership: ms, servers: configuration.Servers, index: index}
	isTarget := func(s raft.Server) bool { return peer.NodeName(string(s.ID)) == c.ID }
	if i := slices.IndexFunc(m.servers, isTarget); i >= 0 {
		m.target = &m.servers[i]
	}
	return m
}

// These describe the node that the change names. The last two require that it is a member.
func (m *memberChange) isMember() bool   { return m.target != nil }
func (m *memberChange) isVoter() bool    { return m.target.Suffrage == raft.Voter }
func (m *memberChange) isThisNode() bool { return string(m.target.ID) == m.cfg.ID }

// confirmAlreadyDone handles a request for something that is true already, such as the promotion of a voter. It
// returns nil once it has confirmed that the configuration in m is still current.
//
// The configuration is outdated if this node was deposed without noticing, or if an opposite change is still
// uncommitted in its log. Committing a tick, an entry without mutations, rules out both: that succeeds only on the
// leader, and commits all earlier entries too.
func (m *memberChange) confirmAlreadyDone(ctx context.Context) error {
	if err := m.tick(ctx); err != nil {
		// Not wrapped: even if the outcome of the tick is unknown, this request has changed nothing.
		return fmt.Errorf("%w: cannot confirm the membership: %v", lease.ErrUnavailable, err)
	}
	if index, _ := m.raft.Committed.Get(); index != m.index {
		return fmt.Errorf("membership changed concurrently: %w", lease.ErrUnavailable)
	}
	return nil
}

// reject returns the error for a change whose precondition is not met.
func (m *memberChange) reject(format string, args ...any) error {
	return &lease.MemberError{Change: m.MemberChange, Problem: fmt.Sprintf(format, args...)}
}

// notYet is like reject, for a transient problem.
func (m *memberChange) notYet(format string, args ...any) error {
	return &lease.MemberError{Change: m.MemberChange, Problem: fmt.Sprintf(format, args...), Transient: true}
}

func (m *memberChange) notAMember() error {
	var names []string
	for _, s := range m.servers {
		names = append(names, peer.NodeName(string(s.ID)))
	}
	slices.Sort(names)
	return m.reject("node is not a member; the members are %s", strings.Join(names, ", "))
}

// pendingNode returns the pending node of that name, or nil if there is none.
func (m *memberChange) pendingNode() (*peer.PendingNode, error) {
	var found *peer.PendingNode
	for _, p := range m.cfg.Members.Pending() {
		if p.ID != m.ID {
			continue
		}
		// A node stays pending briefly after it was added. A retry must not replace it with itself.
		if m.isMember() && string(m.target.ID) == m.cfg.Members.ServerID(p.ID, p.Incarnation) {
			continue
		}
		if found != nil {
			return nil, m.reject("two nodes with that name are waiting to join, at %s and %s: stop one of them",
				found.PeerAddr, p.PeerAddr)
		}
		found = &p
	}
	return found, nil
}

// add adds a node that is waiting to join as a learner, which is a member without a vote.
func (m *memberChange) add(ctx context.Context) error {
	pending, err := m.pendingNode()
	switch {
	case err != nil:
		return err
	case m.isMember() && pending != nil:
		return m.reject("a member with that name already exists with another data directory: replace it (leasenode member replace %s) or use a different --id",
			m.ID)
	case m.isMember():
		return m.confirmAlreadyDone(ctx)
	case pending == nil:
		return m.reject("no node with that name is waiting to join: start it with --id %s, an empty data directory and a member in --cluster or --join",
			m.ID)
	}
	if err := m.checkVotersRespond(ctx); err != nil {
		return err
	}
	return m.addLearner(ctx, pending)
}

// checkVotersRespond returns an error if a voter is down. Such a voter still counts toward the quorum, so a node that
// is added to take its place would not let the cluster tolerate another failure.
//
// replace() and promote() must not call it: they are the two steps of a repair, and several voters can be lost at once.
func (m *memberChange) checkVotersRespond(ctx context.Context) error {
	var voters []raft.ServerID
	for _, s := range m.servers {
		if s.Suffrage == raft.Voter {
			voters = append(voters, s.ID)
		}
	}
	alive := m.responding(ctx, voters...)
	if len(alive) <= len(voters)/2 { // this node may be the one that is partitioned
		return fmt.Errorf("no quorum responds to the leader: %w", lease.ErrUnavailable)
	}
	for _, id := range voters {
		if name := peer.NodeName(string(id)); !slices.Contains(alive, name) {
			return m.notYet("voter %s does not respond to the leader: start it, or remove it first (leasenode member remove %s)",
				name, name)
		}
	}
	return nil
}

// addLearner checks that the cluster can take p, and commits a configuration with p as a learner.
func (m *memberChange) addLearner(ctx context.Context, p *peer.PendingNode) error {
	if len(m.servers) >= maxMembers {
		return m.reject("the cluster already has the maximum of %d members", len(m.servers))
	}
	if err := m.checkCanJoin(ctx, p); err != nil {
		return err
	}
	id := m.cfg.Members.ServerID(p.ID, p.Incarnation)
	return m.changeConfiguration(ctx, func(prevIndex uint64) raft.IndexFuture {
		return m.raft.AddNonvoter(raft.ServerID(id), raft.ServerAddress(p.PeerAddr), prevIndex, m.roundTimeout())
	})
}

// checkCanJoin returns an error if p could not work as a member.
func (m *memberChange) checkCanJoin(ctx context.Context, p *peer.PendingNode) error {
	for _, s := range m.servers {
		if peer.RecordedAddr(s) == p.PeerAddr && peer.NodeName(string(s.ID)) != m.ID {
			return m.reject("--peer-addr %s is already used by member %s", p.PeerAddr, peer.NodeName(string(s.ID)))
		}
	}
	if settings, _ := m.cfg.FSM.Settings(); p.EntryVersion < settings.EntryVersion {
		return m.reject("node supports log entries up to version %d, but the cluster writes version %d: upgrade its binary or start it without --hold-version",
			p.EntryVersion, settings.EntryVersion)
	}
	if incarnation, err := m.cfg.Members.Identify(ctx, *p); err != nil || incarnation != p.Incarnation {
		return m.reject("leader %s cannot reach the node at --peer-addr %s (%v): check the address and the network",
			peer.NodeName(m.cfg.ID), p.PeerAddr, reachProblem(err))
	}
	return nil
}

// reachProblem explains why a pending node was not found at its address. err is the error of Identify.
func reachProblem(err error) error {
	if err == nil {
		return errors.New("a different node responded")
	}
	return err
}

// promote makes a learner a voter, once it has caught up and stores new entries.
func (m *memberChange) promote(ctx context.Context) error {
	switch {
	case !m.isMember():
		return m.notAMember()
	case m.isVoter():
		return m.confirmAlreadyDone(ctx)
	}

	alive := m.responding(ctx, m.target.ID)
	matched := m.matched(m.target.ID)
	last := m.raft.LastIndex()
	lag := last - min(last, matched)         // never negative
	configIndex, _ := m.raft.Committed.Get() // at or after the entry that added the learner
	switch {
	case len(alive) == 0:
		return m.notYet("node does not respond to the leader: start it or check its logs")
	case matched < configIndex:
		return m.notYet("node has not yet replicated the entry that added it")
	case lag > m.cfg.Tuning.PromotionLag:
		return m.notYet("node is %d entries behind (limit %d): wait for it to catch up", lag, m.cfg.Tuning.PromotionLag)
	}

	storing, err := m.storing(ctx, m.target.ID)
	if err != nil {
		return err
	}
	if len(storing) == 0 {
		return m.notYet("node does not store new entries: check its disk")
	}

	return m.changeConfiguration(ctx, func(prevIndex uint64) raft.IndexFuture {
		return m.raft.AddVoter(m.target.ID, m.target.Address, prevIndex, m.roundTimeout())
	})
}

func (m *memberChange) demote(ctx context.Context) error {
	switch {
	case !m.isMember():
		return m.notAMember()
	case !m.isVoter():
		return m.confirmAlreadyDone(ctx)
	}
	if err := m.prepareToLoseVote(ctx); err != nil {
		return err
	}
	return m.changeConfiguration(ctx, func(prevIndex uint64) raft.IndexFuture {
		return m.raft.DemoteVoter(m.target.ID, prevIndex, m.roundTimeout())
	})
}

func (m *memberChange) remove(ctx context.Context) error {
	if !m.isMember() {
		return m.confirmAlreadyDone(ctx)
	}
	return m.removeTarget(ctx)
}

func (m *memberChange) removeTarget(ctx context.Context) error {
	if m.isVoter() {
		if err := m.prepareToLoseVote(ctx); err != nil {
			return err
		}
	}
	return m.changeConfiguration(ctx, func(prevIndex uint64) raft.IndexFuture {
		return m.raft.RemoveServer(m.target.ID, prevIndex, m.roundTimeout())
	})
}

// prepareToLoseVote returns an error if the member must not lose its vote now. If the member is this
// node, it first transfers the leadership, and returns an error too: the new leader must make
// the change.
func (m *memberChange) prepareToLoseVote(ctx context.Context) error {
	var remaining []raft.ServerID
	for _, s := range m.servers {
		if s.Suffrage == raft.Voter && s.ID != m.target.ID {
			remaining = append(remaining, s.ID)
		}
	}

	if len(remaining) == 0 {
		return m.reject("node is the last voter")
	}
	alive, err := m.storing(ctx, remaining...)
	switch {
	case err != nil:
		return err
	case len(alive) <= len(remaining)/2:
		return m.reject("the cluster would lose quorum: of %d remaining voters, only %d can store new entries (%s); start the others or check their disks",
			len(remaining), len(alive), strings.Join(alive, ", "))
	case !m.isThisNode():
		return nil
	}

	if err := m.transfers.transferTo(ctx, m.transfers.bestFollower()); err != nil {
		return fmt.Errorf("node %q must transfer leadership first: %w: %w", m.ID, err, lease.ErrUnavailable)
	}
	return fmt.Errorf("node %q transferred leadership; retry on the new leader: %w", m.ID, lease.ErrUnavailable)
}

// replace removes a member that has stopped, and adds the waiting node of the same name as a learner.
func (m *memberChange) replace(ctx context.Context) error {
	pending, err := m.pendingNode()
	switch {
	case err != nil:
		return err
	case !m.isMember() && pending == nil:
		return m.notAMember()
	case !m.isMember(): // removed by an earlier attempt
		return m.addLearner(ctx, pending)
	}

	alive := len(m.responding(ctx, m.target.ID)) > 0
	switch {
	case pending == nil && alive: // presumably the replacement, which an earlier attempt has added
		return m.confirmAlreadyDone(ctx)
	case pending == nil:
		return m.reject("no replacement is waiting to join: start one with the same --id, an empty data directory and --cluster or --join")
	case alive:
		return m.reject("member is still running: stop it first, or remove it (leasenode member remove %s)", m.ID)
	}

	if err := m.checkCanJoin(ctx, pending); err != nil { // first: a removal cannot be undone
		return err
	}
	if err := m.removeTarget(ctx); err != nil {
		return err
	}
	// The removal has changed the configuration, so newChange reads it again.
	if err := m.newChange(m.MemberChange).addLearner(ctx, pending); err != nil {
		// Not wrapped: err may be ErrUnavailable, which would tell the caller that nothing was changed.
		return fmt.Errorf("%w: removed the old member, but failed to add its replacement: %v",
			lease.ErrOutcomeUnknown, err)
	}
	return nil
}

// transfer makes the member the leader.
func (m *memberChange) transfer(ctx context.Context) error {
	switch {
	case !m.isMember():
		return m.notAMember()
	case !m.isVoter():
		return m.reject("node is a learner: promote it first")
	case m.isThisNode():
		return m.confirmAlreadyDone(ctx)
	}

	storing, err := m.storing(ctx, m.target.ID)
	if err != nil {
		return err
	}
	if len(storing) == 0 {
		return m.reject("node does not respond to the leader or does not store new entries")
	}

	err = m.transfers.transferTo(ctx, m.target.ID)
	switch {
	case err == nil:
		return nil
	case errors.Is(err, errMayBeElected):
		return fmt.Errorf("%w: %w", err, lease.ErrOutcomeUnknown)
	default:
		return fmt.Errorf("%w: %w", err, lease.ErrUnavailable)
	}
}
