package sim

import (
	"context"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/leasenode/leasenode/api"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// In production, a client proves an identity, and a policy gives that identity quotas, which the node adds to
// the client's mutations. A policy requires TLS, which the simulation lacks. To test the state machine's
// rules for identities and quotas anyway, this file adds them to the mutations just before a node proposes
// them.

// churnPrefix starts the keys of the workload that creates and deletes many keys.
const churnPrefix = "b/"

// One in impostorEvery session renewals gets a wrong identity, which the cluster must reject.
const impostorEvery = 25

// sessionPolicy restricts the sessions of a cluster. The zero value does not.
type sessionPolicy struct {
	sessionQuota uint64 // per owner; 0 for no limit
	impostors    bool   // some renewals get a wrong identity, so their holders must change sessions
}

// policyConsensus wraps a node's consensus. It limits the number of keys under churnPrefix, and uses each owner's name
// as its identity.
//
// The quotas reveal a node that miscounts keys or sessions, for example after a snapshot or a restart. Such a node
// accepts or rejects the wrong mutations, and its state then differs from that of the simulation's reference model.
type policyConsensus struct {
	api.Consensus
	cluster  *Cluster
	keys     uint64        // the quota of keys under churnPrefix; 0 for no limit
	renewals atomic.Uint64 // counts session renewals
}

// Propose adds identities and quotas, and checks that a renewal with a wrong identity is rejected.
func (c *policyConsensus) Propose(ctx context.Context, mutations []protocol.Mutation) ([]protocol.Outcome, error) {
	mutations = slices.Clone(mutations)
	const none = -1
	impostor := none // the index of the mutation that got a wrong identity
	for i := range mutations {
		m := &mutations[i]
		c.addIdentityAndQuota(m)
		if m.Op != protocol.OpRenewSession || !c.cluster.impostors {
			continue
		}
		renewals := c.renewals.Add(1)
		if renewals%impostorEvery == 0 {
			m.Identity = "impostor"
			impostor = i
		}
	}

	outcomes, err := c.Consensus.Propose(ctx, mutations)
	if err == nil && impostor != none {
		c.cluster.expect(eventWrongIdentity, outcomes[impostor].Err != nil, "another identity renewed %+v",
			outcomes[impostor].Session)
	}
	return outcomes, err
}

// addIdentityAndQuota adds to m what a node with a policy would add.
func (c *policyConsensus) addIdentityAndQuota(m *protocol.Mutation) {
	switch {
	case m.Op == lease.OpAcquire && strings.HasPrefix(m.Key, churnPrefix):
		m.Quota = &protocol.PrefixQuota{Prefix: churnPrefix, Keys: c.keys}
	case m.Op == protocol.OpOpenSession:
		m.Identity = m.Owner
		m.SessionQuota = c.cluster.sessionQuota
	case m.Session != 0: // any other use of a session
		m.Identity = m.Owner
	}
}
