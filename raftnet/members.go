package raftnet

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/consensus/peer"
	"github.com/leasenode/leasenode/lease"
)

// Directory provides the member information that raft's configuration lacks. [peer.Port] implements
// it. All methods are safe for concurrent use.
type Directory interface {
	// SetConfiguration durably stores the committed configuration, of the entry at index.
	SetConfiguration(index uint64, configuration raft.Configuration) error
	// ServerID returns the raft ID for a node name and incarnation.
	ServerID(name, incarnation string) string
	// Pending returns the nodes that are waiting to join.
	Pending() []peer.PendingNode
	// Identify returns the incarnation of the node that responds at the peer address of n.
	Identify(ctx context.Context, n peer.PendingNode) (incarnation string, err error)
	// Moved returns the new peer addresses of the members whose address has changed since the
	// committed configuration, by raft ID.
	Moved() map[string]string
	// EntryVersion returns the highest entry version that all members support, or 0 if any member's
	// version is unknown.
	EntryVersion() uint64
	// Outdated returns the names of the members that do not support that entry version.
	Outdated(version uint64) []string
}

const (
	// directoryInterval is how often a failed SetConfiguration is retried, and addresses are
	// compared.
	directoryInterval = time.Second
	// maxMembers limits the members, learners included: the leader replicates to each.
	maxMembers = 15
)

// membersLoop stores each committed configuration in the directory. While this node is the
// leader, it also updates the addresses of members and the entry version.
func (n *Node) membersLoop() {
	ticker := time.NewTicker(directoryInterval)
	defer ticker.Stop()
	stored := uint64(0)
	var version versionSince
	for {
		select {
		case <-n.ctx.Done():
			return
		case <-n.raft.Committed.Changed():
		case <-ticker.C:
		}
		if index, configuration := n.raft.Committed.Get(); index > stored {
			if err := n.cfg.Members.SetConfiguration(index, configuration); err != nil {
				n.cfg.Logger.Error("failed to persist membership; retrying", "error", err)
				continue
			}
			stored = index
		}
		if n.IsLeader() {
			n.updateAddresses()
			version = n.updateEntryVersion(version)
		}
	}
}

// updateAddresses puts the new addresses of members that have moved into the configuration.
func (n *Node) updateAddresses() {
	for id, addr := range n.cfg.Members.Moved() {
		ctx, cancel := context.WithTimeout(n.ctx, n.roundTimeout())
		err := n.changeConfiguration(ctx, func(before uint64, servers []raft.Server) raft.IndexFuture {
			i := slices.IndexFunc(servers, func(s raft.Server) bool { return string(s.ID) == id })
			switch {
			case i < 0:
				return nil
			case servers[i].Suffrage == raft.Voter:
				return n.raft.AddVoter(raft.ServerID(id), raft.ServerAddress(addr), before, n.roundTimeout())
			default:
				return n.raft.AddNonvoter(raft.ServerID(id), raft.ServerAddress(addr), before, n.roundTimeout())
			}
		})
		cancel()
		if err != nil {
			n.cfg.Logger.Warn("failed to update member address; retrying", "node", peer.NodeName(id), "peer_addr", addr, "error", err)
			continue
		}
		n.cfg.Logger.Info("updated member address", "node", peer.NodeName(id), "peer_addr", addr)
	}
}

// changeConfiguration makes one change to the committed configuration, and waits for it.
// change gets the index of that configuration for raft's prevIndex: raft then rejects the
// change if another one came first. If change returns nil, there is nothing to do.
func (n *Node) changeConfiguration(ctx context.Context, change func(before uint64, servers []raft.Server) raft.IndexFuture) error {
	before, configuration := n.raft.Committed.Get()
	future := change(before, configuration.Servers)
	if future == nil {
		return nil
	}
	return classifyChangeError(n.await(ctx, future))
}

// classifyChangeError is [classifyError] for configuration changes, and passes nil through. A
// change appended by a deposed leader may still be committed by its successor.
func classifyChangeError(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, raft.ErrNotLeader):
		return fmt.Errorf("leader changed: %w (%w)", lease.ErrUnavailable, err)
	case errors.Is(err, raft.ErrEnqueueTimeout) || strings.Contains(err.Error(), "configuration changed since"): // RW24: no sentinel error
		return fmt.Errorf("another membership change is in progress: %w (%w)", lease.ErrUnavailable, err)
	default:
		return fmt.Errorf("%w (%w)", lease.ErrOutcomeUnknown, err)
	}
}

// ChangeMember applies a membership change on the leader and returns once it is committed. It is
// idempotent. Errors:
//
//   - [lease.ErrUnavailable]: a retry may succeed, for example after this node stepped down in
//     order to be removed.
//   - [lease.ErrOutcomeUnknown]: the change may still take effect, or was partly applied.
//   - [*lease.MemberError]: a precondition is not met.
func (n *Node) ChangeMember(ctx context.Context, c lease.MemberChange) error {
	if !n.IsLeader() {
		return n.notLeader()
	}
	select {
	case n.changing <- struct{}{}:
		defer func() { <-n.changing }()
	case <-ctx.Done():
		return fmt.Errorf("another membership change is in progress: %w (%w)", lease.ErrUnavailable, context.Cause(ctx))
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

// matched returns the index up to which a member's log is known to equal this leader's.
func (n *Node) matched(id raft.ServerID) uint64 { return n.raft.Acks.Matched(id, n.raft.CurrentTerm()) }

// responding returns the names of the given members that respond, within roundTimeout, to a request
// sent after the call. This node always counts. An older response does not prove that a member is
// still alive.
func (n *Node) responding(ctx context.Context, ids ...raft.ServerID) []string {
	ctx, cancel := context.WithTimeout(ctx, n.roundTimeout(ids...))
	defer cancel()
	barrier := n.raft.Acks.Barrier(n.raft.CurrentTerm())
	var names []string
	n.pollUntil(ctx, transferPoll, func() bool {
		names = nil
		for _, id := range ids {
			if string(id) == n.cfg.ID || n.raft.Acks.RespondedSince(barrier, id) {
				names = append(names, peer.NodeName(string(id)))
			}
		}
		return len(names) == len(ids)
	})
	return names
}

// storing returns the names of the given members that store an entry appended after the call. A
// member with a full disk responds, but cannot be part of a quorum.
func (n *Node) storing(ctx context.Context, ids ...raft.ServerID) ([]string, error) {
	l := n.current()
	if l == nil {
		return nil, n.notLeader()
	}
	before := n.raft.LastIndex()
	// The entry need not be committed: the change may be what restores the quorum.
	stamp := fsm.Stamp{Reading: l.reading(n.cfg.Clock.Monotonic()), Term: l.term, Wall: n.cfg.Clock.Wall()}
	if _, err := n.applyEntry(fsm.EncodeBatch(stamp, nil)); err != nil {
		return nil, err
	}
	alive := n.responding(ctx, ids...)
	ctx, cancel := context.WithTimeout(ctx, n.roundTimeout(ids...))
	defer cancel()
	var names []string
	n.pollUntil(ctx, transferPoll, func() bool {
		names = nil
		for _, id := range ids {
			if n.raft.Acks.Matched(id, l.term) > before || string(id) == n.cfg.ID && n.raft.LastIndex() > before {
				names = append(names, peer.NodeName(string(id)))
			}
		}
		return len(names) >= len(alive)
	})
	if n.cfg.Abstain() || !n.Elected() || n.Term() != l.term { // the others are not at fault
		return nil, n.notLeader()
	}
	return names, nil
}

// bestFollower returns the voter with the most complete log among those that could lead, or "" if there is none.
func (n *Node) bestFollower() raft.ServerID {
	var best raft.ServerID
	highest, peers := uint64(0), n.detector.Peers()
	for _, id := range n.voters() {
		p := peers[string(id)]
		if matched := n.matched(id); p.Responsive && p.Electable && matched >= highest {
			best, highest = id, matched
		}
	}
	return best
}
