package peer

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/leasenode/leasenode/lease"
)

// This file implements "leasenode init", which completes a bootstrap. The operator can send it to any node.
// That node turns it into an [Approval], and forwards it to the decider: the listed node with the lowest
// name. The decider creates the membership, and the others adopt it from its handshakes.
//
// Meanwhile, [Bootstrap] runs on another goroutine. Once b.result is set, it stores the membership in the
// identity file, and closes b.finished. A node is "missing" until it has met all other listed nodes.

// Approval is an operator's request to create one particular cluster. It is never stored. A cluster ID is a hash over
// the initial members and their incarnations, which identify their data directories. So an approval is void once a
// directory is replaced. The other fields are the options of [lease.InitRequest].
type Approval struct {
	ClusterID    string `json:"cluster"`
	EpochFloor   uint64 `json:"epoch_floor"`
	AwaitRestore bool   `json:"await_restore,omitempty"`
}

// Init completes the [Bootstrap] in progress, and returns when this node has stored the membership.
// If the node already belongs to a cluster, Init only checks that it matches req. Errors:
// [*lease.InvalidError], [*lease.InitError], [lease.ErrUnavailable] while initial members are missing, and
// [lease.ErrOutcomeUnknown]. If the cluster does not match req, the result still has its ID.
func (p *Port) Init(ctx context.Context, req lease.InitRequest) (lease.InitResult, error) {
	if err := req.Validate(); err != nil {
		return lease.InitResult{}, err
	}
	if m := p.cfg.Identity.Current(); m.Exists() {
		return lease.InitResult{ClusterID: m.ClusterID(), Existed: true}, checkInit(req, m)
	}

	b := p.bootstrapInProgress()
	if b == nil {
		return lease.InitResult{}, fmt.Errorf("node %q is starting: %w", p.cfg.Identity.ID, lease.ErrUnavailable)
	}

	b.dialAll(ctx, p) // finds out which nodes are up right now
	expected, err := b.preview(req)
	if err != nil {
		return lease.InitResult{}, err
	}

	result := lease.InitResult{ClusterID: expected.ClusterID()}
	if err := checkInit(req, expected); err != nil {
		return result, err
	}
	if req.DryRun {
		return result, nil
	}
	return p.commitInit(ctx, b, req, result.ClusterID)
}

// commitInit sends the decider an approval for clusterID, and waits until this node has stored a membership.
func (p *Port) commitInit(
	ctx context.Context, b *bootstrapper, req lease.InitRequest, clusterID string,
) (lease.InitResult, error) {
	ctx, cancel := context.WithTimeout(ctx, p.handshakeTimeout())
	defer cancel()
	b.approve(ctx, p, Approval{ClusterID: clusterID, EpochFloor: req.EpochFloor, AwaitRestore: req.AwaitRestore})
	select {
	case <-b.finished:
	case <-ctx.Done():
	}

	if m := p.cfg.Identity.Current(); m.Exists() { // check it, because a concurrent request may have won
		return lease.InitResult{ClusterID: m.ClusterID()}, checkInit(req, m)
	}
	return lease.InitResult{}, fmt.Errorf("node %q has not confirmed the new cluster: %w",
		b.decider(), lease.ErrOutcomeUnknown)
}

// checkInit returns an error unless m matches req.
func checkInit(req lease.InitRequest, m Membership) error {
	switch {
	case req.ExpectedID != "" && req.ExpectedID != m.ClusterID():
		return &lease.InitError{Problem: fmt.Sprintf("the data directories belong to cluster %s, not %.64s",
			m.ClusterID(), req.ExpectedID)}
	case req.AwaitRestore && !m.AwaitRestore:
		return &lease.InitError{Problem: fmt.Sprintf("cluster %s is already initialized, and not for a restore: restore into nodes with empty data directories",
			m.ClusterID())}
	case req.EpochFloor != m.EpochFloor:
		return &lease.InitError{Problem: fmt.Sprintf("cluster %s is already initialized with epoch floor %d, not %d",
			m.ClusterID(), m.EpochFloor, req.EpochFloor)}
	}
	return nil
}

// preview returns the membership that the cluster will have if req is approved. If another request was approved
// first, that is the membership which it has created.
func (b *bootstrapper) preview(req lease.InitRequest) (Membership, error) {
	b.mu.Lock()
	decided := b.result.members
	fatalErr := b.result.err
	missing := b.missingLocked()
	expected := InitialMembership(b.newTable())
	b.mu.Unlock()

	switch {
	case decided.Exists():
		return decided, nil
	case fatalErr != nil:
		return Membership{}, &lease.InitError{Problem: fatalErr.Error()}
	case len(missing) > 0:
		return Membership{}, fmt.Errorf("node %q is waiting for %s: %w",
			b.identity.ID, b.withMismatches(strings.Join(missing, ", ")), lease.ErrUnavailable)
	}

	expected.EpochFloor = req.EpochFloor
	expected.AwaitRestore = req.AwaitRestore
	return expected, nil
}

// decider returns the only node that acts on approvals, so that concurrent ones cannot leave the
// initial members with different options.
func (b *bootstrapper) decider() string { return slices.Min(slices.Collect(maps.Keys(b.addrs))) }

// approve delivers the approval to the decider. If that succeeds, the bootstrap finishes soon afterwards.
func (b *bootstrapper) approve(ctx context.Context, port *Port, a Approval) {
	defer b.wakeNextRound()
	if b.decider() == b.identity.ID {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.decideLocked(a)
		return
	}

	h := port.newHandshake(PurposeBootstrap)
	h.Bootstrap = b.view()
	alreadyMember := h.Membership != nil // a handshake carries the membership as soon as this node has one
	if alreadyMember {
		return
	}

	h.Bootstrap.Approval = &a
	// The handshake itself delivers the approval. Even a failed one may have, so commitInit waits either way.
	if conn, _, err := port.dialWith(ctx, b.decider(), h); err == nil {
		_ = conn.Close()
	}
}

// decideLocked creates the membership if this node is the decider, no node is missing, and the nodes still have the
// data directories from which a.ClusterID was computed. Otherwise it ignores a. Other nodes see the membership only
// after it is stored and [Port.Serve] is called.
func (b *bootstrapper) decideLocked(a Approval) {
	if b.result.ended() || b.decider() != b.identity.ID || len(b.missingLocked()) > 0 {
		return
	}
	if m := InitialMembership(b.newTable()); m.ClusterID() == a.ClusterID && a.EpochFloor <= lease.MaxEpochFloor {
		m.EpochFloor = a.EpochFloor
		m.AwaitRestore = a.AwaitRestore
		b.result = bootstrapResult{members: m, settings: b.settings}
	}
}

// newTable returns the initial members that the cluster would have if it were created now. The caller holds mu.
func (b *bootstrapper) newTable() Table {
	var table Table
	for id, addr := range b.addrs {
		table = append(table, Member{ID: id, Addr: addr, Incarnation: b.roster.incarnations[id]})
	}
	sortTable(table)
	return table
}
