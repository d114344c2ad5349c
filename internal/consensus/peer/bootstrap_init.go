package peer

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// This file implements "leasenode init", which turns the empty nodes listed in --cluster into a cluster. Those nodes
// are waiting in [Bootstrap], and exchange handshakes. Only one of them, the "decider", may create the membership, so
// that concurrent requests cannot give different results. For example, the operator sends init to n2:
//
//  1. n2 checks that all listed nodes have met each other, and computes the ID that the cluster would have.
//  2. n2 sends an [Approval] for that ID to the decider, n1, inside a handshake.
//  3. n1 creates the membership, and stores it. The other nodes adopt it from n1's later handshakes.
//  4. Once n2 has stored the membership too, it responds to the operator.

// Approval is an operator's request to create one particular cluster. It is never stored.
type Approval struct {
	// ClusterID is a hash over the initial members and the IDs ("incarnations") of their data directories. So the
	// approval is void if a directory is replaced before the decider receives it.
	ClusterID string `json:"cluster"`

	// These are the options of [lease.InitRequest].
	EpochFloor   uint64 `json:"epoch_floor"`
	AwaitRestore bool   `json:"await_restore,omitempty"`
}

// Init completes the [Bootstrap] in progress, and returns when this node has stored the membership.
// If the node already belongs to a cluster, Init only checks that it matches req. Errors:
// [*lease.InvalidError], [*lease.InitError], [lease.ErrUnavailable] while initial members are missing, and
// [lease.ErrOutcomeUnknown]. If the cluster does not match req, the result still has its ID.
func (p *Port) Init(ctx context.Context, req lease.InitRequest) (lease.InitResult, error) {
	if err := protocol.ValidateInit(req); err != nil {
		return lease.InitResult{}, err
	}
	if m := p.cfg.Identity.Current(); m.Exists() {
		return lease.InitResult{ClusterID: m.ClusterID(), Existed: true, EpochFloor: m.EpochFloor}, checkInit(req, m)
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

	result := lease.InitResult{ClusterID: expected.ClusterID(), EpochFloor: expected.EpochFloor}
	if req.ExpectedID != "" && req.ExpectedID != result.ClusterID {
		return result, &lease.InitError{Problem: fmt.Sprintf("the data directories are empty, and would form cluster %s, "+
			"not %.64s: if that cluster is lost, replace it with init --restore FILE or --restore-empty, "+
			"which never reuse its epochs; for an unrelated cluster, unset LEASENODE_CLUSTER_ID",
			result.ClusterID, req.ExpectedID)}
	}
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
	case <-b.finished: // Bootstrap, on another goroutine, has stored the membership or failed
	case <-ctx.Done():
	}

	if m := p.cfg.Identity.Current(); m.Exists() { // check it, because a concurrent request may have won
		return lease.InitResult{ClusterID: m.ClusterID(), EpochFloor: m.EpochFloor}, checkInit(req, m)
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
	case req.EpochFloor != m.EpochFloor && !req.AnyExistingFloor:
		return &lease.InitError{Problem: fmt.Sprintf("cluster %s is already initialized with epoch floor %d, not %d",
			m.ClusterID(), m.EpochFloor, req.EpochFloor)}
	}
	return nil
}

// preview returns the membership that the cluster will have if req is approved. If another request was approved first,
// it returns the membership from that request. It fails while a listed node is "missing": down, configured differently,
// or yet to meet all the other nodes.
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
			b.identity.ID, b.withCauses(strings.Join(missing, ", ")), lease.ErrUnavailable)
	}

	expected.EpochFloor = req.EpochFloor
	expected.AwaitRestore = req.AwaitRestore
	return expected, nil
}

// decider returns the only node that acts on approvals: the listed node with the lowest name.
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

// decideLocked creates the membership for the approval a, or ignores a if it does not apply. Setting b.result makes
// [Bootstrap] store the membership. Other nodes see it only after that, once [Port.Serve] is called.
func (b *bootstrapper) decideLocked(a Approval) {
	if b.result.ended() || b.decider() != b.identity.ID || len(b.missingLocked()) > 0 {
		return
	}
	m := InitialMembership(b.newTable())
	sameDataDirectories := m.ClusterID() == a.ClusterID
	if sameDataDirectories && a.EpochFloor <= lease.MaxEpochFloor {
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
