package sim

import (
	"context"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/leasenode/leasenode/api"
	"github.com/leasenode/leasenode/lease"
)

// churnPrefix starts the keys of featureChurn.
const churnPrefix = "b/"

// impostorEvery is how many session renewals a node proposes for each one with a wrong identity.
const impostorEvery = 25

// sessionPolicy restricts the sessions of a cluster. The zero value does not.
type sessionPolicy struct {
	sessionQuota uint64 // per owner; 0 for no limit
	impostors    bool   // some renewals get a wrong identity, so their holders must change sessions
}

// policyConsensus stands in for a policy, which requires TLS. It adds a key quota to acquires under
// churnPrefix, and makes each owner an identity with a session quota. A node that miscounts after a
// snapshot or restart diverges from the model.
type policyConsensus struct {
	api.Consensus
	cluster  *Cluster
	keys     uint64 // 0 for no limit
	renewals atomic.Uint64
}

func (c *policyConsensus) Propose(ctx context.Context, mutations []lease.Mutation) ([]lease.Outcome, error) {
	mutations = slices.Clone(mutations)
	impostor := -1
	for i, m := range mutations {
		impersonate := false
		if m.Op == lease.OpRenewSession && c.cluster.impostors {
			renewals := c.renewals.Add(1)
			impersonate = renewals%impostorEvery == 0
		}

		switch {
		case m.Op == lease.OpAcquire && strings.HasPrefix(m.Key, churnPrefix):
			mutations[i].Quota = &lease.PrefixQuota{Prefix: churnPrefix, Keys: c.keys}
		case m.Op == lease.OpOpenSession:
			mutations[i].Identity = m.Owner
			mutations[i].SessionQuota = c.cluster.sessionQuota
		case impersonate:
			mutations[i].Identity = "impostor"
			impostor = i
		case m.Session != 0:
			mutations[i].Identity = m.Owner
		}
	}

	outcomes, err := c.Consensus.Propose(ctx, mutations)
	if err == nil && impostor >= 0 {
		c.cluster.expect(wrongIdentity, outcomes[impostor].Err != nil, "another identity renewed %+v",
			outcomes[impostor].Session)
	}
	return outcomes, err
}
