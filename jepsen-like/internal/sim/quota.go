package sim

import (
	"context"
	"slices"
	"strings"

	"github.com/leasenode/leasenode/api"
	"github.com/leasenode/leasenode/lease"
)

// churnPrefix starts the keys of featureChurn.
const churnPrefix = "b/"

// quotaConsensus adds a key quota to acquires under churnPrefix. It stands in for a policy, which
// requires TLS. A node that miscounts keys after a snapshot or restart diverges from the model.
type quotaConsensus struct {
	api.Consensus
	keys uint64 // 0 for no limit
}

func (c quotaConsensus) Propose(ctx context.Context, mutations []lease.Mutation) ([]lease.Outcome, error) {
	mutations = slices.Clone(mutations)
	for i, m := range mutations {
		if m.Op == lease.OpAcquire && strings.HasPrefix(m.Key, churnPrefix) {
			mutations[i].Quota = &lease.PrefixQuota{Prefix: churnPrefix, Keys: c.keys}
		}
	}
	return c.Consensus.Propose(ctx, mutations)
}
