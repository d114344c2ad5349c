package raftnet

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/internal/consensus/peer"
	"github.com/leasenode/leasenode/lease"
)

// Directory provides the member information that raft's configuration lacks. [peer.Port] implements
// it. All methods are safe for concurrent use.
type Directory interface {
	// SetConfiguration durably stores the committed configuration, of the entry at index.
	SetConfiguration(index uint64, configuration raft.Configuration) error
	// ServerID returns the raft ID for a node name and an incarnation, which identifies the node's data directory.
	ServerID(name, incarnation string) string
	// Pending returns the nodes that are waiting to join.
	Pending() []peer.PendingNode
	// Identify returns the incarnation of the node that responds at the peer address of n.
	Identify(ctx context.Context, n peer.PendingNode) (incarnation string, err error)
	// AdvertisedAddr returns the peer address at which the member with that raft ID runs, or "" if
	// it is unknown.
	AdvertisedAddr(id string) string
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

// membership changes the members of the cluster, and tracks their addresses and versions.
//
// Raft calls the list of members the "configuration". This file has the background loop, and the helpers for an
// operator's changes. The rules for each kind of change are in memberchange.go.
type membership struct {
	*replica
	transfers    *leaderTransfer
	tick         func(context.Context) error          // commits an entry without mutations
	roundTimeout func(...raft.ServerID) time.Duration // how long those members may take to store an entry
	// changing is a semaphore that serializes membership changes, version changes, and the
	// leadership transfers that a slow or less preferred leader starts.
	changing chan struct{}
}

// run stores each committed configuration in the directory. While this node is the leader, it also:
//
//   - updates the address of a member that has moved
//   - raises the entry version, the format in which the log is written, once all members support a newer one
func (ms *membership) run() {
	storedIndex := uint64(0)
	var version versionSince
	for {
		select {
		case <-ms.ctx.Done():
			return
		case <-ms.raft.Committed.Changed():
		case <-wakeup.Next(directoryInterval):
		}

		if index, configuration := ms.raft.Committed.Get(); index > storedIndex {
			if err := ms.cfg.Members.SetConfiguration(index, configuration); err != nil {
				ms.cfg.Logger.Error("failed to persist membership; retrying", "error", err)
				continue
			}
			storedIndex = index
		}
		if ms.IsLeader() {
			ms.updateAddress()
			version = ms.updateEntryVersion(version)
		}
	}
}

// updateAddress looks for a member that has restarted at another address, and commits that address. Raft allows
// one change at a time, so it handles only the first such member. The commit wakes run(), which calls it again for the
// next.
func (ms *membership) updateAddress() {
	prevIndex, configuration := ms.raft.Committed.Get()
	for _, s := range configuration.Servers {
		addr := ms.cfg.Members.AdvertisedAddr(string(s.ID))
		if addr == "" || addr == peer.RecordedAddr(s) {
			continue
		}

		ctx, cancel := context.WithTimeout(ms.ctx, ms.roundTimeout())
		// AddNonvoter changes only the address of a member, even of a voter.
		future := ms.raft.AddNonvoter(s.ID, peer.RaftAddress(s.ID, addr), prevIndex, ms.roundTimeout())
		err := ms.await(ctx, future)
		cancel()

		name := peer.NodeName(string(s.ID))
		if err != nil {
			ms.cfg.Logger.Warn("failed to update member address; retrying",
				"node", name, "peer_addr", addr, "error", err)
		} else {
			ms.cfg.Logger.Info("updated member address", "node", name, "peer_addr", addr)
		}
		return
	}
}

// changeConfiguration makes one change to the committed configuration, and waits for it. change() gets the log index of
// that configuration, and must pass it on to raft, which then rejects the change if another one came first.
func (ms *membership) changeConfiguration(ctx context.Context, change func(prevIndex uint64) raft.IndexFuture) error {
	prevIndex, _ := ms.raft.Committed.Get()
	future := change(prevIndex)
	err := ms.await(ctx, future)
	return classifyChangeError(err)
}

// classifyChangeError is [classifyError] for configuration changes, and passes nil through. A
// change appended by a deposed leader may still be committed by its successor.
func classifyChangeError(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, raft.ErrNotLeader):
		return fmt.Errorf("leader changed: %w (%w)", lease.ErrUnavailable, err)
	case errors.Is(err, raft.ErrEnqueueTimeout) || strings.Contains(err.Error(), "configuration changed since"):
		// raft has no sentinel error for a concurrent change, so its text is matched (RW24).
		return fmt.Errorf("another membership change is in progress: %w (%w)", lease.ErrUnavailable, err)
	default:
		return fmt.Errorf("%w (%w)", lease.ErrOutcomeUnknown, err)
	}
}

// change implements [Node.ChangeMember].
func (ms *membership) change(ctx context.Context, c lease.MemberChange) error {
	if !ms.IsLeader() {
		return ms.notLeader()
	}
	select {
	case ms.changing <- struct{}{}:
		defer func() { <-ms.changing }()
	case <-ctx.Done():
		return fmt.Errorf("another membership change is in progress: %w (%w)", lease.ErrUnavailable, context.Cause(ctx))
	}

	m := ms.newChange(c)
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
	default: // lease.MemberTransfer
		return m.transfer(ctx)
	}
}

// responding returns the names of the given members that respond, within roundTimeout, to a request
// sent after the call. This node always counts. An older response does not prove that a member is
// still alive.
func (ms *membership) responding(ctx context.Context, ids ...raft.ServerID) []string {
	ctx, cancel := context.WithTimeout(ctx, ms.roundTimeout(ids...))
	defer cancel()
	barrier := ms.raft.Acks.Barrier(ms.raft.CurrentTerm()) // separates earlier requests from later ones
	var names []string
	ms.pollUntil(ctx, transferPoll, func() bool {
		names = nil
		for _, id := range ids {
			if string(id) == ms.cfg.ID || ms.raft.Acks.RespondedSince(barrier, id) {
				names = append(names, peer.NodeName(string(id)))
			}
		}
		return len(names) == len(ids)
	})
	return names
}

// storing tests which of the given members can store entries, and returns their names. This is a stricter test than
// [membership.responding]: a member with a full disk responds, but cannot be part of a quorum.
//
// It appends an empty entry, and waits until a majority of ids has stored that entry, or until roundTimeout.
func (ms *membership) storing(ctx context.Context, ids ...raft.ServerID) ([]string, error) {
	leading := ms.openedTerm() // the term that this node leads, if any
	if leading == nil {
		return nil, ms.notLeader()
	}

	previousLast := ms.raft.LastIndex() // the empty entry gets a higher index
	// The entry has no mutations, only the leader's term and clock readings. Do not wait for it to commit, because the
	// cluster may lack a quorum until the operator's change is made.
	clusterNow := leading.reading(ms.cfg.Clock.Monotonic())
	stamp := fsm.Stamp{Reading: clusterNow, Term: leading.term, Wall: ms.cfg.Clock.Wall()}
	if _, err := ms.applyEntry(fsm.EncodeBatch(stamp, nil)); err != nil {
		return nil, err
	}

	ctx, cancel := context.WithTimeout(ctx, ms.roundTimeout(ids...))
	defer cancel()
	var names []string
	ms.pollUntil(ctx, transferPoll, func() bool {
		names = nil
		for _, id := range ids {
			acknowledged := ms.raft.Acks.Matched(id, leading.term) > previousLast
			isThisNode := string(id) == ms.cfg.ID
			if acknowledged || (isThisNode && ms.raft.LastIndex() > previousLast) {
				names = append(names, peer.NodeName(string(id)))
			}
		}
		return len(names) > len(ids)/2
	})
	// If this node's disk is full (Abstain), or it was deposed, the entry may never have been sent. The result then
	// says nothing about the members.
	if ms.cfg.Abstain() || !ms.Elected() || ms.Term() != leading.term {
		return nil, ms.notLeader()
	}
	return names, nil
}
