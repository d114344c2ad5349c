package peer

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/leasenode/leasenode/lease"
)

// Approval is an operator's request to create one particular cluster. It is never stored, and the
// cluster ID binds it to the data directories of the founders.
type Approval struct {
	ClusterID  string `json:"cluster"`
	EpochFloor uint64 `json:"epoch_floor"`
}

// Init completes the [Bootstrap] in progress, and returns when this node has stored the membership.
// If the node already belongs to a cluster, Init only checks that it matches req. Errors:
// [*lease.InvalidError], [*lease.InitError], [lease.ErrUnavailable] while founders are missing, and
// [lease.ErrOutcomeUnknown].
func (p *Port) Init(ctx context.Context, req lease.InitRequest) (lease.InitResult, error) {
	if err := req.Validate(); err != nil {
		return lease.InitResult{}, err
	}
	if m := p.cfg.Identity.Current(); m.Exists() {
		return lease.InitResult{ClusterID: m.ClusterID(), Existed: true}, checkInit(req, m)
	}
	f := p.bootstrapInProgress()
	if f == nil {
		return lease.InitResult{}, fmt.Errorf("node %q is starting: %w", p.cfg.Identity.ID, lease.ErrUnavailable)
	}
	f.dialAll(ctx, p)
	proposed, err := f.propose(req.EpochFloor)
	if err != nil {
		return lease.InitResult{}, err
	}
	result := lease.InitResult{ClusterID: proposed.ClusterID()}
	if err := checkInit(req, proposed); err != nil || req.DryRun {
		return result, err
	}

	ctx, cancel := context.WithTimeout(ctx, p.handshakeTimeout())
	defer cancel()
	f.approve(ctx, p, Approval{ClusterID: result.ClusterID, EpochFloor: req.EpochFloor})
	select {
	case <-f.finished:
	case <-ctx.Done():
	}
	if m := p.cfg.Identity.Current(); m.Exists() { // a concurrent request may have won
		return lease.InitResult{ClusterID: m.ClusterID()}, checkInit(req, m)
	}
	return lease.InitResult{}, fmt.Errorf("node %q has not confirmed the new cluster: %w", f.decider(), lease.ErrOutcomeUnknown)
}

// checkInit returns an error unless m is the cluster that req asks for.
func checkInit(req lease.InitRequest, m Membership) error {
	switch {
	case req.ExpectedID != "" && req.ExpectedID != m.ClusterID():
		return &lease.InitError{Problem: fmt.Sprintf("the data directories are those of cluster %s, not of %.64s", m.ClusterID(), req.ExpectedID)}
	case req.EpochFloor != m.EpochFloor:
		return &lease.InitError{Problem: fmt.Sprintf("cluster %s is already initialized with epoch floor %d, not %d", m.ClusterID(), m.EpochFloor, req.EpochFloor)}
	}
	return nil
}

// noteCaller tells a bootstrap in progress about a member that dials this node. That is how a
// node that has lost its disk finds members that are not in its list.
func (p *Port) noteCaller(h Handshake) {
	if f := p.bootstrapInProgress(); f != nil && h.Membership != nil {
		f.receive(h)
	}
}

// propose returns the membership that was decided, or else the one that an approval would create.
func (f *bootstrapper) propose(epochFloor uint64) (Membership, error) {
	f.mu.Lock()
	decided, fault, missing, proposed := f.members, f.fault, f.missingLocked(), InitialMembership(f.newTable())
	f.mu.Unlock()
	switch {
	case decided.Exists():
		return decided, nil
	case fault != nil:
		return Membership{}, &lease.InitError{Problem: fault.Error()}
	case len(missing) > 0:
		return Membership{}, fmt.Errorf("node %q waits for %s: %w", f.identity.ID, f.withMismatches(strings.Join(missing, ", ")), lease.ErrUnavailable)
	}
	proposed.EpochFloor = epochFloor
	return proposed, nil
}

// decider returns the only node that acts on approvals, so that concurrent ones cannot leave the
// founders with different epoch floors.
func (f *bootstrapper) decider() string { return slices.Min(slices.Collect(maps.Keys(f.list))) }

// approve delivers a to the deciding node. The caller learns the outcome from the identity.
func (f *bootstrapper) approve(ctx context.Context, port *Port, a Approval) {
	defer f.signal()
	if f.decider() == f.identity.ID {
		f.mu.Lock()
		defer f.mu.Unlock()
		f.decideLocked(a)
		return
	}
	h := port.newHandshake(PurposeBootstrap)
	h.Bootstrap = f.view()
	if h.Membership != nil { // decided meanwhile
		return
	}
	h.Bootstrap.Approval = &a
	if conn, _, err := port.dialWith(ctx, f.decider(), h); err == nil {
		_ = conn.Close()
	}
}

// decideLocked completes the bootstrap if a names exactly the data directories that have all met.
// Other nodes learn of it from [Port.Serve] on, after it is stored.
func (f *bootstrapper) decideLocked(a Approval) {
	if f.members.Exists() || f.fault != nil || f.decider() != f.identity.ID || len(f.missingLocked()) > 0 {
		return
	}
	if m := InitialMembership(f.newTable()); m.ClusterID() == a.ClusterID && a.EpochFloor <= lease.MaxEpochFloor {
		m.EpochFloor = a.EpochFloor
		f.members, f.founded = m, f.settings
	}
}
