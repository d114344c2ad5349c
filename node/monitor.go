package node

import (
	"cmp"
	"time"

	"github.com/leasenode/leasenode/api"
	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// defaultMonitorInterval is the default of [Deps.MonitorInterval].
const defaultMonitorInterval = time.Second

// monitorLoop compares this node with the voters until the node closes or has diverged. One request
// to each voter per round serves both the stall check and the digest check.
func (n *Node) monitorLoop(self api.Config, metrics *metrics) {
	interval := cmp.Or(n.deps.MonitorInterval, defaultMonitorInterval)
	digests := digestChecker{own: self.ID, logger: n.deps.Logger}
	problem := ""
	for {
		select {
		case <-n.ctx.Done():
			return
		case <-wakeup.Next(interval):
		}

		compared, voters := comparedMembers(self)
		metrics.initPeers(self.ID, compared)
		states := self.CollectStatus(n.ctx, compared)
		if err := digests.check(voters, states); err != nil {
			n.fail(err)
			return
		}

		r := n.raft.Load()
		if r == nil { // still starting, and not serving anyway
			continue
		}
		r.SetDisputed(digests.tiedAt)
		n.disputed.Store(digests.ties >= tieRounds)

		h := r.Health()
		n.stalls.blocked.Store(h.Stalled > stallRounds*interval+h.CommitLatency)
		var furthest uint64
		for _, s := range states {
			furthest = max(furthest, s.GetAppliedIndex())
		}
		n.stalls.check(furthest)
		problem = n.logProblem(problem)
	}
}

// comparedMembers returns the members whose states are compared, which are the voters and this node.
// It also returns the IDs of the voters.
func comparedMembers(self api.Config) (compared []api.Member, voters []string) {
	for _, m := range self.Backend().Members() {
		if m.Role == api.RoleVoter {
			voters = append(voters, m.ID)
		}
		if m.Role == api.RoleVoter || m.ID == self.ID {
			compared = append(compared, m)
		}
	}
	return compared, voters
}

// logProblem returns the node's problem, and logs it if it differs from the previous one.
func (n *Node) logProblem(previous string) string {
	problem := n.condition().Problem
	switch problem {
	case previous:
	case "":
		n.deps.Logger.Info("readiness problem resolved", "problem", previous)
	default:
		n.deps.Logger.Warn("this node is not ready", "problem", problem)
	}
	return problem
}
