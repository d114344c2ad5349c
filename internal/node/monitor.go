package node

import (
	"cmp"
	"slices"
	"time"

	"github.com/leasenode/leasenode/api"
	"github.com/leasenode/leasenode/api/peerpb"
)

// defaultMonitorInterval is the default of [Parts].MonitorInterval.
const defaultMonitorInterval = time.Second

// monitorLoop compares this node with the voters until the node closes or has diverged. One request
// to each voter per round serves both the stall check and the digest check.
func (n *Node) monitorLoop(self api.Node, stalls *stallDetector, metrics *metrics) {
	ticker := time.NewTicker(cmp.Or(n.parts.MonitorInterval, defaultMonitorInterval))
	defer ticker.Stop()
	digests := digestChecker{own: self.ID, logger: n.parts.Logger}
	for {
		select {
		case <-n.ctx.Done():
			return
		case <-ticker.C:
		}
		var compared []api.Member
		var voters []string
		for _, m := range self.Backend().Members() {
			if m.Role == api.RoleVoter {
				voters = append(voters, m.ID)
			}
			if m.Role == api.RoleVoter || m.ID == self.ID {
				compared = append(compared, m)
			}
		}
		metrics.expect(self.ID, compared)
		states := self.CollectStatus(n.ctx, compared)
		if err := digests.check(voters, states); err != nil {
			n.fail(err)
			return
		}
		if r := n.raft.Load(); r != nil {
			r.SetDisputed(digests.tiedAt)
		}
		stalls.check(func(applied uint64) bool { return n.isBehind(applied, states) })
	}
}

// isBehind reports whether an entry after applied is known to be committed. Only the peers show that
// if this node cannot store entries, and only the local log if no node applies them.
func (n *Node) isBehind(applied uint64, states []*peerpb.StateResponse) bool {
	r := n.raft.Load()
	if r == nil { // still starting, and not serving anyway
		return false
	}
	ahead := func(s *peerpb.StateResponse) bool { return s.GetAppliedIndex() > applied }
	return slices.ContainsFunc(states, ahead) || r.CommittedAfter(applied)
}
